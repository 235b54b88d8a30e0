//! The model of a client's directory: what each of its files must be.

use crate::support::bytes;
use serde_json::Value;
use std::collections::BTreeMap;

/// The two names that the subdirectory alternates between.
pub const SUBDIR_NAMES: [&str; 2] = ["left", "right"];
/// Model key prefix for files in the subdirectory, whatever its current name is.
pub const SUBDIR_PREFIX: &str = "below/";
/// File sizes: empty, inline, packed, one chunk file, and two chunks of the configured chunk size.
/// The first of those two is just large enough for 2+1.
const SIZES: [usize; 5] = [0, 900, 40_000, 300_000, 1_300_000];

/// Returns the content for a seed. That of every other seed is compressible.
pub fn content(seed: u64) -> Vec<u8> {
    let mut content = bytes(seed, SIZES[(seed % SIZES.len() as u64) as usize]);
    if seed.is_multiple_of(2) {
        content
            .as_chunks_mut::<256>()
            .0
            .iter_mut()
            .for_each(|block| block[128..].fill(0));
    }
    content
}

pub fn hash(seed: u64) -> String {
    blake3::hash(&content(seed)).to_hex().to_string()
}

/// The expected state of a file.
#[derive(Clone, Debug)]
pub struct ExpectedFile {
    pub version: u64,
    /// As reported by the write. It must survive renames, splits and merges.
    pub etag: String,
    /// The seed of the content that was put, and those of the appends since.
    pub parts: Vec<u64>,
}

impl ExpectedFile {
    pub fn content(&self) -> Vec<u8> {
        Vec::from_iter(self.parts.iter().map(|seed| content(*seed))).concat()
    }

    /// Returns the hash that the file must show. An append drops it.
    pub fn hash(&self) -> Option<String> {
        (self.parts.len() == 1).then(|| hash(self.parts[0]))
    }
}

/// What a listing shows about a file. A directory has the default.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Listed {
    version: u64,
    etag: String,
    size: u64,
    hash: Option<String>,
}

/// The model of a client's files.
#[derive(Clone, Default)]
pub struct Files {
    /// Files by name. The keys of files in the subdirectory start with [`SUBDIR_PREFIX`].
    pub all: BTreeMap<String, ExpectedFile>,
    /// Index of the subdirectory's current name in [`SUBDIR_NAMES`].
    pub subdir_index: usize,
}

impl Files {
    pub fn subdir(&self) -> &'static str {
        SUBDIR_NAMES[self.subdir_index]
    }

    /// Returns a file's current path, relative to the client's directory.
    pub fn relative_path(&self, name: &str) -> String {
        match name.strip_prefix(SUBDIR_PREFIX) {
            Some(rest) => format!("{}/{rest}", self.subdir()),
            None => name.to_owned(),
        }
    }

    /// Iterates over all files with their relative paths.
    pub fn iter(&self) -> impl Iterator<Item = (String, &ExpectedFile)> {
        self.all
            .iter()
            .map(|(name, known)| (self.relative_path(name), known))
    }

    /// Returns the expected listing of the client's directory, or of its subdirectory if
    /// `in_subdir` is set.
    pub fn listing(&self, in_subdir: bool) -> BTreeMap<String, Listed> {
        let shown = |(name, known): (&String, &ExpectedFile)| {
            let name = if in_subdir {
                name.strip_prefix(SUBDIR_PREFIX)?
            } else {
                Some(&**name).filter(|name| !name.starts_with(SUBDIR_PREFIX))?
            };
            let listed = Listed {
                version: known.version,
                etag: known.etag.clone(),
                size: known.content().len() as u64,
                hash: known.hash(),
            };
            Some((name.to_owned(), listed))
        };
        let mut all: BTreeMap<_, _> = self.all.iter().filter_map(shown).collect();
        if !in_subdir {
            all.insert(self.subdir().to_owned(), Listed::default());
        }
        all
    }
}

/// Returns the entries in the output of `dfs --json ls`, by name.
pub fn listed(listing: &Value) -> BTreeMap<String, Listed> {
    let one = |entry: &Value| {
        let text = |field: &str| entry[field].as_str().map(str::to_owned);
        let listed = Listed {
            version: entry["version"].as_u64().unwrap_or_default(),
            etag: text("etag").unwrap_or_default(),
            size: entry["size"].as_u64().unwrap_or_default(),
            hash: text("hash"),
        };
        (text("name").expect("a name"), listed)
    };
    let entries = listing["entries"].as_array().expect("a listing");
    entries.iter().map(one).collect()
}
