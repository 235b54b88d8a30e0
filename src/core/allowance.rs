//! Counts the memory of the value that `codec::decode_within` is decoding.

use std::cell::Cell;

thread_local! {
    /// The state of `decode_within`. serde passes no context to a field's decoder, and postcard
    /// drops the text of its errors.
    pub(crate) static ALLOWANCE: Cell<Allowance> = const { Cell::new(Allowance::Unlimited) };
}

/// The memory that the lists of the value being decoded may still take.
#[derive(Clone, Copy)]
pub(crate) enum Allowance {
    Unlimited,
    Bytes(usize),
    Spent,
    /// A list has exceeded this number of items.
    ListTooLong(usize),
}

/// Charges the memory of one item to the running `decode_within`, if there is one.
pub(crate) fn charge<E: serde::de::Error>(bytes: usize) -> Result<(), E> {
    if let Allowance::Bytes(left) = ALLOWANCE.get() {
        let left = left
            .checked_sub(bytes)
            .ok_or_else(|| exceeded::<E>(Allowance::Spent))?;
        ALLOWANCE.set(Allowance::Bytes(left));
    }
    Ok(())
}

pub(crate) fn exceeded<E: serde::de::Error>(how: Allowance) -> E {
    if let Allowance::Bytes(_) = ALLOWANCE.get() {
        ALLOWANCE.set(how);
    }
    E::custom("a list is too long")
}
