//! Invariant: after `gc --now`, the versioned trees still have every version that no client has erased.

use crate::run::Run;

pub fn check(run: &mut Run) {
    let Some(versions) = run.versions.clone() else {
        return;
    };
    let read = run.task("versions", move |client| async move {
        versions.check_all(&client).await
    });
    run.violations
        .extend(read.err().map(|error| error.to_string()));
}
