//! Invariant: a mirror that is kept by a watch equals its tree, once the changes have ended.

use crate::run::Run;
use futures::future::join_all;

pub fn check(run: &mut Run) {
    let watchers = run.watchers.clone();
    let checked = run.check("mirrors", |client| async move {
        let compared = watchers.iter().map(|watcher| watcher.converge(&client));
        Ok(join_all(compared).await.into_iter().flatten().collect())
    });
    (run.violations).extend(checked.err().map(|error| error.to_string()));
}
