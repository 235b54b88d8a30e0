//! The local and remote working directories of a benchmark, and their cleanup.

use dfs_client::{Client, OpIds};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, Name, Precondition};
use dfs_json::admin::Measurement;
use dfs_proto::Removal;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Attempts to remove the local directory, and the pause between them.
const REMOVE_ATTEMPTS_MAX: u32 = 20;
const REMOVE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The working directories of a benchmark.
pub(crate) struct WorkDirs {
    /// Directory in the cluster.
    pub(crate) top: DfsPath,
    /// Local directory; created by the workload that needs it.
    pub(crate) scratch: PathBuf,
}

/// A directory that the cleanup could not remove.
#[derive(Debug)]
pub(crate) struct Leftover {
    path: String,
    cause: Error,
    /// Shell command that removes the directory.
    command: String,
}

/// Removes the working directories and returns those that remain. The remote removal may take up to
/// the client's timeout.
pub(crate) async fn clean_up(client: &Client, dirs: &WorkDirs) -> Vec<Leftover> {
    let WorkDirs { top, scratch } = dirs;
    let mut left = Vec::new();
    let ids = OpIds::Automatic;
    let removed = client
        .fs()
        .remove(top, Removal::Tree, Precondition::Any, &ids);
    match removed.await {
        Ok(_) => {}
        Err(why) if why.code == Code::NotFound => {}
        Err(why) => left.push(Leftover {
            path: top.to_string(),
            cause: why,
            command: format!("dfs rm -r {top}"),
        }),
    }
    if let Err(e) = remove_local(scratch).await {
        left.push(Leftover {
            path: scratch.display().to_string(),
            cause: Error::io("remove", scratch, &e),
            command: format!("rm -r {}", scratch.display()),
        });
    }
    left
}

/// Removes `dir`, with retries: writes of a cancelled phase may still create files in it.
async fn remove_local(dir: &Path) -> std::io::Result<()> {
    let mut tries = 0;
    loop {
        tries += 1;
        match tokio::fs::remove_dir_all(dir).await {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            Err(_) if tries < REMOVE_ATTEMPTS_MAX => {
                tokio::time::sleep(REMOVE_RETRY_INTERVAL).await
            }
            ended => return ended,
        }
    }
}

/// Combines the benchmark's result with the cleanup's failures. Any leftover makes the result an
/// error.
pub(crate) fn with_leftovers(
    measured: Result<Vec<Measurement>>,
    left: &[Leftover],
) -> Result<Vec<Measurement>> {
    let Some(first) = left.first() else {
        return measured;
    };
    let details = left
        .iter()
        .map(|left| format!("{} was not removed ({})", left.path, left.cause.message));
    let details = details.collect::<Vec<_>>().join(", ");
    let commands: Vec<_> = left
        .iter()
        .map(|left| format!("`{}`", left.command))
        .collect();
    let message = match &measured {
        Ok(_) => format!("the benchmark finished, but {details}"),
        Err(error) => format!("{}; {details}", error.message),
    };
    let error = measured.map_or_else(|error| error, |_| Error::new(first.cause.code, ""));
    Err(Error {
        message,
        hint: Some(format!("remove it with {}", commands.join(" and "))),
        ..error
    })
}

/// Creates the directory for one phase.
pub(crate) async fn subdirectory(client: &Client, top: &DfsPath, name: &str) -> Result<DfsPath> {
    let dir = top.join(&Name::parse(name)?)?;
    client
        .fs()
        .mkdir(&dir, 0o755, false, &OpIds::Automatic)
        .await?;
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leftovers() -> Vec<Leftover> {
        vec![Leftover {
            path: "/dfs-bench-1".into(),
            cause: Error::unavailable("no quorum"),
            command: "dfs rm -r /dfs-bench-1".into(),
        }]
    }

    #[test]
    fn leftovers_are_reported_after_success_and_after_failure() {
        let done = with_leftovers(Ok(Vec::new()), &leftovers()).unwrap_err();
        assert_eq!(done.code, Code::Unavailable);
        assert_eq!(
            done.to_string(),
            "the benchmark finished, but /dfs-bench-1 was not removed (no quorum); remove it \
             with `dfs rm -r /dfs-bench-1`"
        );
        let stopped = Err(Error::new(Code::Interrupted, "interrupted").hint("again"));
        let stopped = with_leftovers(stopped, &leftovers()).unwrap_err();
        assert_eq!(stopped.code, Code::Interrupted);
        assert_eq!(
            stopped.to_string(),
            "interrupted; /dfs-bench-1 was not removed (no quorum); remove it with `dfs rm -r \
             /dfs-bench-1`"
        );
        assert!(with_leftovers(Ok(Vec::new()), &[]).is_ok());
    }
}
