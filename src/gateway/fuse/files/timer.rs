//! Commits the files that stay open, and reclaims their locks after an outage.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::commit::OnConflict;
use super::file::OpenFile;
use super::table::Files;

/// With the delay of a truncation, this makes a second.
const TICK: Duration = Duration::from_millis(250);

/// How long the timer leaves a conflict to the next fsync or close. The program may be writing the
/// content that another has saved already.
const CONFLICT_WAIT_MAX: Duration = Duration::from_secs(300);

/// Runs until the table is dropped.
pub(super) async fn run(files: Weak<Files>) {
    loop {
        sleep(TICK).await;
        let Some(files) = files.upgrade() else {
            return;
        };
        files.retries.drop_expired(files.clock());
        for file in files.all_files() {
            let has_work = files.due_age(&file).is_some() || !file.owners.expired().is_empty();
            if has_work && !file.is_timed.swap(true, Ordering::Relaxed) {
                let table = files.clone();
                let commit = async move {
                    table.commit_if_due(&file).await;
                    file.is_timed.store(false, Ordering::Relaxed);
                };
                files.inodes.env.spawn.spawn("commit", Box::pin(commit));
            }
        }
    }
}

impl Files {
    /// Makes the timer start no commit.
    pub fn pause_timer(&self) {
        *self.timer_paused_until.lock() = Duration::MAX;
    }

    /// Ends a pause one tick later, when the suspended lock waits hold their truncations back again.
    pub fn resume_timer(&self) {
        let mut until = self.timer_paused_until.lock();
        *until = (*until).min(self.clock() + TICK);
    }

    /// Returns the age of the file's changes, if it is time to commit them.
    fn due_age(&self, file: &OpenFile) -> Option<Duration> {
        let now = self.clock();
        let view = file.view.lock();
        let since = view.dirty_since?;
        (view.activity.due(since) <= now).then(|| now.saturating_sub(since))
    }

    /// A failure is logged, and the next fsync or close meets it again.
    async fn commit_if_due(&self, file: &OpenFile) {
        let mut content = file.content.lock().await;
        let is_paused = self.clock() < *self.timer_paused_until.lock();
        if is_paused || self.reclaim(file, &mut content).await.is_err() {
            return;
        }
        // A write that was waiting for memory may have postponed the commit.
        let Some(age) = self.due_age(file) else {
            return;
        };
        // A truncation before a lock waits for that lock; see `Files::lock`.
        let owners = &file.owners;
        let awaits_lock = !owners.using(None).is_empty() && owners.writers_tokens().is_empty();
        if content.handle.is_only_replaced() && awaits_lock {
            return;
        }
        let on_conflict = if age < CONFLICT_WAIT_MAX {
            OnConflict::Wait
        } else {
            OnConflict::Decide
        };
        let _ = self.commit_or(file, &mut content, on_conflict).await;
        let mut view = file.view.lock();
        view.activity.failed_at = view.dirty_since.map(|_| self.clock());
    }
}
