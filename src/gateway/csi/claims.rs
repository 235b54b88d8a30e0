//! Lets one call at a time work on each volume or snapshot.

use crate::status::Reply;
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// The names on which calls are working. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Claims(Arc<(Mutex<BTreeSet<String>>, Condvar)>);

/// Frees its name when it is dropped.
pub(crate) struct Claim(Claims, String);

impl Claims {
    /// Claims a name, or fails with ABORTED.
    pub fn claim(&self, name: &str) -> Reply<Claim> {
        self.claim_within(name, Duration::ZERO)
    }

    /// Like [`Claims::claim`], but blocks for up to `wait` until the name is free.
    pub fn claim_within(&self, name: &str, wait: Duration) -> Reply<Claim> {
        let (names, freed) = &*self.0;
        let mut names = names.lock();
        freed.wait_while_for(&mut names, |names| names.contains(name), wait);
        if !names.insert(name.to_owned()) {
            return Err(Status::aborted(format!(
                "{name}: another call is still working on it"
            )));
        }
        Ok(Claim(self.clone(), name.to_owned()))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let (names, freed) = &*self.0.0;
        names.lock().remove(&self.1);
        freed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_free_again_once_its_claim_is_dropped() {
        let claims = Claims::default();
        let first = claims.claim("a").unwrap();
        assert_eq!(
            claims.claim("a").err().unwrap().code(),
            tonic::Code::Aborted
        );
        assert!(claims.claim("b").is_ok());
        drop(first);
        assert!(claims.claim("a").is_ok());
    }
}
