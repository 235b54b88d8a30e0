//! Renders the output of `dfs tree` incrementally, without holding the tree in memory.

use crate::output::entry::Entry;
use crate::output::text::Escaped;
use dfs_client::{AccountNames, WalkEntry};
use dfs_core::types::{DfsPath, Kind};
use dfs_proto::EntryInfo;
use std::io::{self, Write};

/// Renders a tree in walk order: as text with branch lines, or as one nested JSON document in which
/// each directory has `children`.
pub struct TreeRenderer {
    /// The caller adds the names that each entry needs.
    pub names: AccountNames,
    json: bool,
    terminal: bool,
    /// For each directory on the current path, whether it is the last entry of its parent.
    is_last: Vec<bool>,
    /// The next JSON object must be preceded by a comma.
    needs_comma: bool,
}

impl TreeRenderer {
    pub fn new(names: AccountNames, json: bool, terminal: bool) -> Self {
        TreeRenderer {
            names,
            json,
            terminal,
            is_last: Vec::new(),
            needs_comma: false,
        }
    }

    /// Writes the root.
    pub fn begin(&self, out: &mut dyn Write, path: &DfsPath, info: &EntryInfo) -> io::Result<()> {
        if self.json {
            open_directory(out, path, self.named(info))
        } else {
            writeln!(out, "{}", Escaped::new(path.as_str(), self.terminal))
        }
    }

    fn named<'a>(&'a self, info: &'a EntryInfo) -> Entry<'a> {
        let names = &self.names;
        Entry { info, names }
    }

    /// Writes an entry. The children of a directory must follow it.
    pub fn entry(&mut self, out: &mut dyn Write, visit: &WalkEntry) -> io::Result<()> {
        if self.json {
            return self.json_entry(out, visit);
        }
        self.is_last.truncate(visit.depth - 1);
        for last in &self.is_last {
            out.write_all(if *last { "    " } else { "│   " }.as_bytes())?;
        }
        out.write_all(
            if visit.is_last {
                "└── "
            } else {
                "├── "
            }
            .as_bytes(),
        )?;
        self.is_last.push(visit.is_last);
        let entry = self.named(&visit.info);
        entry.write_name(out, visit.name.as_str(), self.terminal)?;
        entry.write_link_target(out, self.terminal)?;
        writeln!(out)
    }

    fn json_entry(&mut self, out: &mut dyn Write, visit: &WalkEntry) -> io::Result<()> {
        if self.needs_comma {
            out.write_all(b",")?;
        }
        self.needs_comma = visit.info.kind() != Kind::Dir;
        let entry = self.named(&visit.info);
        if self.needs_comma {
            Ok(serde_json::to_writer(out, &entry.json(&visit.path))?)
        } else {
            open_directory(out, &visit.path, entry)
        }
    }

    /// Closes the current directory.
    pub fn leave(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.needs_comma = true;
        if self.json {
            out.write_all(b"]}")
        } else {
            Ok(())
        }
    }

    /// Closes the tree.
    pub fn end(&mut self, out: &mut dyn Write) -> io::Result<()> {
        if self.json {
            out.write_all(b"]}\n")
        } else {
            Ok(())
        }
    }
}

/// Writes the JSON object of a directory and leaves it open for the children.
fn open_directory(out: &mut dyn Write, path: &DfsPath, entry: Entry<'_>) -> io::Result<()> {
    let entry = serde_json::to_string(&entry.json(path))?;
    let open = entry.strip_suffix('}').unwrap_or(&entry);
    write!(out, "{open},\"children\":[")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::entry::tests::names;
    use dfs_client::WalkStep;
    use dfs_core::types::{FileId, Name};

    fn rendered_tree(json: bool) -> String {
        let mut renderer = TreeRenderer::new(names(), json, false);
        let visit = |path: &str, kind, is_last| {
            let path = DfsPath::parse(path).unwrap();
            WalkStep::Entry(Box::new(WalkEntry {
                name: path.name().unwrap_or(Name::parse("x").unwrap()),
                depth: path.depth(),
                info: EntryInfo::Bare {
                    id: FileId(7),
                    kind,
                },
                is_last,
                path,
            }))
        };
        let leave = || WalkStep::Leave(DfsPath::root());
        let steps = [
            visit("/a", Kind::Dir, false),
            visit("/a/b", Kind::Symlink, false),
            visit("/a/c", Kind::Dir, true),
            leave(),
            leave(),
            visit("/d", Kind::Dir, true),
            visit("/d/e", Kind::File, true),
            leave(),
        ];
        let root = EntryInfo::Bare {
            id: FileId(2),
            kind: Kind::Dir,
        };
        let mut out = Vec::new();
        renderer.begin(&mut out, &DfsPath::root(), &root).unwrap();
        for step in steps {
            match step {
                WalkStep::Entry(visit) => renderer.entry(&mut out, &visit).unwrap(),
                WalkStep::Leave(_) => renderer.leave(&mut out).unwrap(),
                other => panic!("{other:?}"),
            }
        }
        renderer.end(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn branch_lines_end_at_the_last_entry() {
        assert_eq!(
            rendered_tree(false),
            "/\n├── a/\n│   ├── b\n│   └── c/\n└── d/\n    └── e\n"
        );
    }

    #[test]
    fn the_json_document_is_nested() {
        let tree: serde_json::Value = serde_json::from_str(&rendered_tree(true)).unwrap();
        assert_eq!((&tree["path"], &tree["inode"]), (&"/".into(), &2.into()));
        assert_eq!(tree["children"][0]["children"][1]["name"], "c");
        assert_eq!(
            tree["children"][0]["children"][1]["children"],
            serde_json::json!([])
        );
        assert_eq!(tree["children"][1]["children"][0]["path"], "/d/e");
        assert_eq!(tree["children"][1]["children"][0]["kind"], "file");
    }
}
