//! Invariant: in the logs of the lock workload, no holder has written after a later one was granted
//! its lease, and no other client has written between a grant and that holder's last line. Neither
//! depends on a clock.

use crate::run::Run;
use crate::workload::cross_shard_rename::path;
use crate::workload::locks::{Hold, LOGS, move_log};
use dfs_client::{Client, GetOptions, NoProgress};
use dfs_core::error::{Code, Result};

pub fn check(run: &mut Run) {
    let locks = run.locks.clone();
    let checked = run.check("exclusion", |client| async move {
        let mut violations = Vec::new();
        for (log, [home, _]) in LOGS.iter().enumerate() {
            let found = violation_in(&read(&client, log).await?, &locks.holds(log));
            violations.extend(found.map(|text| format!("{home}: {text}")));
        }
        Ok(violations)
    });
    (run.violations).extend(checked.err().map(|error| error.to_string()));
}

/// Moves a log to its first path, and returns the fence of each line.
async fn read(client: &Client, log: usize) -> Result<Vec<Option<u64>>> {
    match move_log(client, log, 1).await {
        Err(error) if !matches!(error.code, Code::NotFound | Code::Locked) => return Err(error),
        // No lock is ever taken at the second path, so it is at the first.
        _ => {}
    }
    let mut bytes = Vec::new();
    let options = GetOptions::default();
    (client
        .files()
        .cat(&path(LOGS[log][0]), &mut bytes, &options, &NoProgress))
    .await?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.lines().map(|it| it.trim_end().parse().ok()).collect())
}

fn violation_in(lines: &[Option<u64>], holds: &[Hold]) -> Option<String> {
    for hold in holds {
        let fence = Some(hold.fence);
        let first = lines.iter().position(|line| *line == fence);
        let Some(start) = hold.lines_before.or(first) else {
            continue;
        };
        let last = lines.iter().rposition(|line| *line == fence);
        for (number, line) in lines.iter().enumerate().skip(start) {
            let is_older = line.is_some() && *line < fence;
            if is_older || *line != fence && Some(number) < last {
                return Some(format!(
                    "line {number} has the fence {line:?}, but {} was granted before line {start} \
                     and last wrote line {last:?}",
                    hold.fence
                ));
            }
        }
    }
    None
}
