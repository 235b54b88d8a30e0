//! Replaces the system's randomness with a seeded RNG on simulation threads.
//!
//! TLS, QUIC connection ids, the standard library's hash maps and tokio (`watch` wakes waiters in
//! random order) all start from `getrandom(2)`, and none accepts a custom generator. They call it
//! through a symbol that a program may define, which this module does.
//!
//! A thread that was not [seeded](seed) gets the system's randomness.

#![allow(unsafe_code, reason = "replaces getrandom")]

use std::cell::Cell;

thread_local! {
    /// State of the generator; `None` means that the system is used. It has no destructor, so it
    /// can be read at any point in a thread's lifetime.
    static STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Seeds this thread. From now on it gets the same bytes as any other thread with this seed, and so
/// does every generator that is first used on it afterwards. tokio also counts the runtimes of the
/// entire process, so identical runs need one process each.
pub fn seed(seed: u64) {
    STATE.set(Some(seed));
}

/// SplitMix64.
fn next(state: u64) -> (u64, u64) {
    let state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    (state, mixed ^ (mixed >> 31))
}

/// Overrides the C library's function.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(
    buffer: *mut libc::c_void,
    length: libc::size_t,
    flags: libc::c_uint,
) -> libc::ssize_t {
    let Some(mut state) = STATE.get() else {
        // SAFETY: the caller guarantees that the buffer is valid.
        let got = unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) };
        return got as libc::ssize_t;
    };
    let mut drawn = 0;
    for at in 0..length {
        if at % 8 == 0 {
            (state, drawn) = next(state);
        }
        // SAFETY: the caller guarantees that `length` bytes are writable, and nothing is read.
        unsafe { buffer.cast::<u8>().add(at).write(drawn as u8) };
        drawn >>= 8;
    }
    STATE.set(Some(state));
    length as libc::ssize_t
}

#[test]
fn seeded_threads_iterate_hash_sets_in_the_same_order() {
    use std::collections::HashSet;
    let order = || {
        let drawn = std::thread::spawn(|| {
            seed(7);
            (0..100).collect::<HashSet<u32>>().into_iter().collect()
        });
        drawn.join().unwrap()
    };
    let first: Vec<u32> = order();
    assert_eq!(first, order());
}
