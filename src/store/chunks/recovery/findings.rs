//! What recovery hands to the store: the next pack number, and the problems that it found.

/// Maximum number of problems kept for the operator. A disk with more needs replacing, not a longer
/// list.
const PROBLEMS_MAX: usize = 10_000;

/// The result of recovery.
#[derive(Default)]
pub(crate) struct Recovered {
    /// Larger than the number of any pack on disk.
    pub next_pack: u64,
    /// The corruption found, each with file and offset.
    pub corruption: Vec<String>,
    /// A pack could not be opened, so the index lacks its chunks.
    pub has_unread_pack: bool,
    /// The crash leftovers found.
    #[cfg(test)]
    pub leftovers: Vec<String>,
}

impl Recovered {
    /// Records corruption.
    pub fn report_corruption(&mut self, problem: String) {
        tracing::error!(%problem, "found corruption while opening the chunk store");
        if self.corruption.len() < PROBLEMS_MAX {
            self.corruption.push(problem);
        }
    }

    /// Logs a crash leftover: data that was never acknowledged, unless the disk lost it later.
    pub fn report_crash_leftover(&mut self, problem: String) {
        tracing::warn!(%problem, "found a crash leftover while opening the chunk store");
        #[cfg(test)]
        self.leftovers.push(problem);
    }
}
