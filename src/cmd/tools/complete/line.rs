//! Pure: what a shell asks, and what it gets back.

/// A command line without its quotes.
pub struct Line {
    pub words: Vec<String>,
    /// The index of the word at the cursor, which ends there.
    pub cursor: usize,
}

/// A completed word and its description, which may be empty.
pub type Candidate = (String, String);
