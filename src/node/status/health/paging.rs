//! Pure: keeps the status of a cluster with very many groups within a frame.

use dfs_core::codec;
use dfs_core::types::GroupId;
use dfs_proto::{GroupInfo, HealthCheck};
use std::collections::BTreeMap;

/// Size of the groups in one response: about 50,000. The nodes need the rest of the frame.
const GROUPS_BYTES_MAX: usize = 4 << 20;
/// Size of the checks with one code: about a thousand.
const CHECKS_BYTES_MAX: usize = 256 << 10;

/// Keeps one page of groups, from `first` on. Returns the first group of the next page.
pub(super) fn cut_groups(groups: &mut Vec<GroupInfo>, first: GroupId) -> Option<GroupId> {
    groups.retain(|info| info.group >= first);
    let mut bytes = 0;
    let end = groups.iter().position(|info| {
        bytes += codec::encoded_len(info);
        bytes > GROUPS_BYTES_MAX
    })?;
    groups.drain(end..).next().map(|info| info.group)
}

/// Keeps the first checks with each code. The last of them counts the others.
pub(super) fn cut_checks(checks: &mut Vec<HealthCheck>) {
    let mut totals: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    checks.retain(|check| {
        let (bytes, omitted) = totals.entry(check.code.clone()).or_default();
        *omitted += usize::from(*bytes >= CHECKS_BYTES_MAX);
        *bytes += codec::encoded_len(check);
        *omitted == 0
    });
    for check in checks.iter_mut().rev() {
        if let Some((_, omitted @ 1..)) = totals.remove(&check.code) {
            check.message += &format!("; and {omitted} more");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::health::checks::warning;

    #[test]
    fn pages_have_every_group_once() {
        let info = |group| GroupInfo {
            group: GroupId(group),
            prefix: "x".repeat(4_000),
            leader: None,
            replicas: Vec::new(),
            term: 0,
            applied: 0,
            entries: 0,
            bytes: 0,
            deletions: 0,
            rate: 0,
        };
        let all = Vec::from_iter((0..3_000).map(info));
        let mut pages = Vec::new();
        let mut next = Some(GroupId::ROOT);
        while let Some(first) = next {
            let mut page = all.clone();
            next = cut_groups(&mut page, first);
            pages.push(page);
        }
        assert_eq!(pages.len(), 3);
        assert!(pages.concat() == all);
    }

    #[test]
    fn a_frequent_check_is_counted_and_hides_no_other() {
        let mut checks = vec![warning("no_leader", "", "x".repeat(CHECKS_BYTES_MAX / 2), ""); 5];
        checks.push(warning("node_down", "", "down".into(), ""));
        cut_checks(&mut checks);
        let ends = checks.iter().map(|it| it.message.trim_start_matches('x'));
        assert_eq!(Vec::from_iter(ends), ["", "; and 3 more", "down"]);
    }
}
