//! Pure: names what survives fewer failures than the cluster is set to: its nodes, the policies of
//! directories, and stored chunks. Only the first is a check. The others may be intended, or last as
//! long as a snapshot, so they are notes.

use crate::cluster::topology::tolerance::ensure_attainable;
use crate::status::health::checks::{Facts, warning};
use dfs_core::config::cluster::Setting;
use dfs_core::config::units::human_size;
use dfs_core::types::Redundancy;
use dfs_proto::{HealthCheck, StoredChunks, WeakPolicies};
use std::collections::BTreeSet;

/// Directories that the note about policies names. It is one line.
const POLICIES_NAMED_MAX: usize = 5;

/// Warns if the nodes no longer suffice for the cluster's `max_failures`.
pub(super) fn check(facts: &Facts<'_>) -> Option<HealthCheck> {
    let view = facts.view;
    let most = view.settings.get(Setting::MaxFailures)?;
    let error = ensure_attainable(&view.cluster.nodes, &view.domains, most).err()?;
    let hint = error.hint.as_deref().unwrap_or_default();
    Some(warning("few_nodes", "", error.message.clone(), hint))
}

/// Returns the notes about weaker policies and chunks. They contain paths.
pub(super) fn describe_weaker(facts: &Facts<'_>) -> Vec<String> {
    let failures = facts.view.tolerance.failures();
    let mut stored = StoredChunks::default();
    let mut policies = BTreeSet::new();
    for (_, _, heartbeat) in facts.current_heartbeats() {
        stored.merge(&heartbeat.stored_chunks);
        let WeakPolicies(found) = heartbeat.extensions.get().unwrap_or_default();
        policies.extend(found.into_iter().map(|(path, it)| format!("{path} ({it})")));
    }
    let mut notes = Vec::new();
    if !policies.is_empty() {
        let mut named = Vec::from_iter(policies.iter().map(String::as_str));
        if named.len() > POLICIES_NAMED_MAX {
            named.truncate(POLICIES_NAMED_MAX);
            named.push("and more");
        }
        notes.push(format!(
            "new content survives fewer than {failures} failures under the policy of {}; run `dfs \
             policy set DIR` with `--replicas {}` or `--ec K+{failures}`",
            named.join(", "),
            Redundancy::default_for(failures).width()
        ));
    }
    for (redundancy, usage) in stored.0 {
        if usage.fragments > 0 && redundancy.tolerance() < failures {
            notes.push(format!(
                "chunks with redundancy {redundancy} ({} on disk) survive fewer node failures ({}) \
                 than the cluster ({failures}); `dfs policy apply /` converts the files whose policy \
                 is stronger, but locked files, old versions, snapshots and the trash keep such chunks until \
                 they are erased and collected",
                human_size(usage.disk_bytes),
                redundancy.tolerance()
            ));
        }
    }
    notes
}
