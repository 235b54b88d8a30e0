//! Caches the addresses of a cluster's nodes between runs, so that a client finds the other nodes
//! if those in its identity file are down. Not used when the user has named the nodes.
//!
//! There is one text file per cluster, `nodes-CLUSTER` in the state directory, with one line `NODE
//! HOST:PORT` per node. The file is not trusted: a dialled node must still present a valid
//! certificate. Does blocking I/O.

use crate::conn::endpoints::HostPort;
use dfs_core::error::{Error, Result};
use dfs_core::limits::ADVERTISED_NODES_MAX;
use dfs_core::types::{ClusterId, NodeId};
use dfs_proto::NodeAddress;
use std::io::Read;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Maximum bytes read. This module never writes a larger file.
const FILE_BYTES_MAX: u64 = 128 << 10;

/// The path of one cluster's cache file.
#[derive(Clone, Debug)]
pub(crate) struct AddressCache(PathBuf);

impl AddressCache {
    pub(crate) fn new(state_dir: &Path, cluster: ClusterId) -> Self {
        AddressCache::at(state_dir.join(format!("nodes-{cluster}")))
    }

    /// Returns another file of the same format.
    pub(crate) fn at(path: PathBuf) -> Self {
        AddressCache(path)
    }

    /// Returns the cached addresses; empty if the file cannot be read.
    pub(crate) fn read(&self) -> Vec<NodeAddress> {
        let Ok(file) = std::fs::File::open(&self.0) else {
            return Vec::new();
        };
        let mut text = String::new();
        match file.take(FILE_BYTES_MAX).read_to_string(&mut text) {
            Ok(_) => parse(&text),
            Err(_) => Vec::new(),
        }
    }

    /// Replaces the file atomically. Does not sync, because the next hello provides the addresses
    /// again.
    pub(crate) fn write(&self, nodes: &[NodeAddress]) -> Result<()> {
        replace_file(&self.0, &format_lines(nodes))
            .map_err(|error| Error::io("save the node addresses", &self.0, &error))
    }
}

/// Replaces a file of the state directory atomically, without a sync.
pub(super) fn replace_file(file: &Path, text: &str) -> std::io::Result<()> {
    let mut dirs = std::fs::DirBuilder::new();
    dirs.recursive(true).mode(0o700);
    dirs.create(file.parent().unwrap_or(Path::new(".")))?;
    let temp = file.with_extension(std::process::id().to_string());
    let written = std::fs::write(&temp, text).and_then(|()| std::fs::rename(&temp, file));
    if written.is_err() {
        // The name is specific to this process, so no other process would remove the file.
        let _ = std::fs::remove_file(&temp);
    }
    written
}

fn format_lines(nodes: &[NodeAddress]) -> String {
    let lines = nodes.iter().take(ADVERTISED_NODES_MAX);
    lines
        .map(|one| format!("{} {}\n", one.node.0, one.address))
        .collect()
}

/// Parses the well-formed lines and skips the others.
fn parse(text: &str) -> Vec<NodeAddress> {
    let line = |line: &str| {
        let (node, address) = line.split_once(' ')?;
        // An address without its port is a line that was cut short.
        (HostPort::parse(address).ok()).filter(|parsed| parsed.to_string() == address)?;
        Some(NodeAddress {
            node: NodeId(node.parse().ok()?),
            address: address.to_owned(),
        })
    };
    text.lines()
        .filter_map(line)
        .take(ADVERTISED_NODES_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64, address: &str) -> NodeAddress {
        NodeAddress {
            node: NodeId(id),
            address: address.into(),
        }
    }

    #[test]
    fn written_addresses_are_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let file = AddressCache::new(&dir.path().join("state"), ClusterId([7; 16]));
        assert_eq!(file.read(), []);
        let nodes = [node(1, "10.0.0.1:7400"), node(2, "[::1]:7401")];
        file.write(&nodes).unwrap();
        assert_eq!(file.read(), nodes);
        file.write(&nodes[1..]).unwrap();
        assert_eq!(file.read(), nodes[1..]);
        let left = std::fs::read_dir(dir.path().join("state")).unwrap();
        assert_eq!(left.count(), 1);
    }

    #[test]
    fn failed_write_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = AddressCache::new(dir.path(), ClusterId([7; 16]));
        std::fs::create_dir(&file.0).unwrap();
        file.write(&[node(1, "10.0.0.1:7400")]).unwrap_err();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn malformed_lines_are_skipped() {
        let found = parse("1 a:1\n\nx b:2\n3\n4 c\n5 d:5 \n6 e:6\n");
        assert_eq!(found, [node(1, "a:1"), node(6, "e:6")]);
        let many: String = (0..1_000).map(|i| format!("{i} a:1\n")).collect();
        assert_eq!(parse(&many).len(), ADVERTISED_NODES_MAX);
    }
}
