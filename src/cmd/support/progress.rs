//! Shows the progress of a transfer: a bar on standard error if that is a terminal, a line per file
//! on standard output, and failures as they happen.

use crate::output::error::{Failure, print_note, report};
use crate::support::context::Context;
use crate::support::transfer;
use dfs_client::{GetReport, Progress, PutReport, TreeChange, TreeReport};
use dfs_core::error::Error;
use dfs_json::SyncChangeJson;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The progress bar of a command. Hidden unless `Context::shows_progress` is true.
pub struct Bar<'a> {
    cx: &'a Context,
    bar: ProgressBar,
    files: AtomicU64,
    files_done: AtomicU64,
    /// Print each file of a tree when it completes.
    show_each_file: bool,
    /// Print each change of a sync when it starts.
    show_changes: bool,
    /// The summary is that of a sync.
    counts_changes: bool,
    stopped: Mutex<Option<TreeReport>>,
    /// The first failed write to standard output, returned by `finish`.
    output_failure: Mutex<Option<Failure>>,
}

impl<'a> Bar<'a> {
    /// Creates the bar. With `show_each_file` it prints every file that completes (trees);
    /// otherwise the command prints its single file itself.
    pub fn new(cx: &'a Context, show_each_file: bool) -> Self {
        let bar = if cx.shows_progress() {
            let bar = ProgressBar::with_draw_target(Some(0), ProgressDrawTarget::stderr());
            bar.set_style(style());
            // Keep updating rate and ETA while no data arrives.
            bar.enable_steady_tick(Duration::from_millis(200));
            bar
        } else {
            ProgressBar::hidden()
        };
        Bar {
            cx,
            bar,
            files: AtomicU64::new(0),
            files_done: AtomicU64::new(0),
            show_each_file,
            show_changes: false,
            counts_changes: false,
            stopped: Mutex::new(None),
            output_failure: Mutex::new(None),
        }
    }

    /// Creates the bar of a sync or a similar verb. It prints each change with `-v`, and in a dry run.
    pub fn for_changes(cx: &'a Context, dry_run: bool) -> Self {
        Bar {
            show_changes: cx.verbose() || dry_run && !cx.json() && !cx.quiet(),
            counts_changes: true,
            ..Bar::new(cx, false)
        }
    }

    /// Like [`finish`](Self::finish), after the copy of a tree to `target`. If that was full, prints
    /// what the copy has done.
    pub fn finish_tree(self, target: &str) -> Result<(), Failure> {
        let stopped = self.stopped.lock().take();
        let cx = self.cx;
        let counts_changes = self.counts_changes;
        self.finish()?;
        match stopped {
            Some(report) if counts_changes => transfer::show_sync(cx, target, &report, false),
            Some(report) => transfer::show_tree(cx, target, &report),
            None => Ok(()),
        }
    }

    /// Clears the bar. Returns the first failed write to standard output, if any.
    pub fn finish(self) -> Result<(), Failure> {
        self.bar.finish_and_clear();
        self.output_failure.lock().take().map_or(Ok(()), Err)
    }

    fn file_done(&self, show: impl FnOnce() -> Result<(), Failure>) {
        let done = self.files_done.fetch_add(1, Ordering::Relaxed) + 1;
        let files = self.files.load(Ordering::Relaxed);
        if files > 1 {
            self.bar.set_message(format!("{done}/{files} files"));
        }
        if self.show_each_file {
            self.print(show);
        }
    }

    fn show_change(&self, change: &SyncChangeJson<'_>) {
        if self.show_changes {
            self.print(|| transfer::show_change(self.cx, change));
        }
    }

    fn print(&self, show: impl FnOnce() -> Result<(), Failure>) {
        if let Err(failure) = self.bar.suspend(show) {
            self.output_failure.lock().get_or_insert(failure);
        }
    }
}

impl Progress for Bar<'_> {
    fn shows_total(&self) -> bool {
        self.cx.shows_progress()
    }

    fn expect(&self, files: u64, bytes: u64) {
        self.files.fetch_add(files, Ordering::Relaxed);
        self.bar.inc_length(bytes);
    }

    fn advance(&self, bytes: u64) {
        self.bar.inc(bytes);
        // The length of a pipe is unknown, so use the bytes read so far.
        if self
            .bar
            .length()
            .is_some_and(|length| length < self.bar.position())
        {
            self.bar.set_length(self.bar.position());
        }
    }

    fn put(&self, file: &PutReport) {
        self.file_done(|| transfer::show_put(self.cx, file, self.cx.verbose()));
    }

    fn got(&self, file: &GetReport) {
        self.file_done(|| transfer::show_get(self.cx, file, self.cx.verbose()));
    }

    fn failed(&self, error: &Error) {
        self.bar.suspend(|| report(error, self.cx.json()));
    }

    fn stopped(&self, tree: &TreeReport) {
        *self.stopped.lock() = Some(tree.clone());
    }

    fn warn(&self, text: &str) {
        if !self.cx.quiet() {
            self.bar.suspend(|| print_note(text));
        }
    }

    fn note(&self, text: &str) {
        if self.cx.verbose() {
            self.bar.suspend(|| print_note(text));
        }
    }

    fn planned(&self, change: TreeChange, path: &str) {
        self.show_change(&SyncChangeJson::new(change, path, None));
    }

    fn planned_rename(&self, from: &str, to: &str) {
        self.show_change(&SyncChangeJson::new(TreeChange::Rename, to, Some(from)));
    }
}

fn style() -> ProgressStyle {
    let template = "{bytes}/{total_bytes} [{wide_bar}] {bytes_per_sec} ETA {eta} {msg}";
    ProgressStyle::with_template(template)
        .expect("the template is a constant that a test validates")
        .progress_chars("=> ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_template_is_valid() {
        super::style();
    }
}
