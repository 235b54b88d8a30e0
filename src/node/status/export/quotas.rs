//! Names the metrics of quotas.

use dfs_core::types::{QuotaId, QuotaUnit};
use dfs_env::metrics::RegisterValues;
use dfs_proto::quota::{QuotaInfo, QuotaSubject};
use prometheus_client::registry::Registry;
use std::cmp::Reverse;

/// Quotas that one node exports for each unit. Only the fullest matter to an alert.
const EXPORTED_MAX: usize = 1_000;

/// Registers the limit and the usage of the fullest quotas. Without `with_names`, only an inode or a
/// uid identifies each.
pub(super) fn register(
    registry: &mut Registry,
    quotas: Vec<(QuotaId, QuotaInfo)>,
    with_names: bool,
) {
    for unit in QuotaUnit::ALL {
        let limited = quotas.iter().filter_map(|(id, quota)| {
            Some((
                labels(*id, &quota.subject, with_names),
                quota.usage.shown(unit),
                quota.limits.limit(unit)?,
                quota.usage.parts(),
            ))
        });
        let mut series = Vec::from_iter(limited);
        series.sort_by_key(|(_, used, limit, _)| {
            Reverse((u128::from(*used) << 32) / u128::from(*limit).max(1))
        });
        series.truncate(EXPORTED_MAX);
        if unit == QuotaUnit::Bytes {
            let parts = series.iter().flat_map(|(labels, .., it)| {
                let parts = [
                    ("current", it.current),
                    ("versions", it.versions),
                    ("uploads", it.uploads),
                    ("history", it.history),
                ];
                parts.map(|(part, bytes)| {
                    let [kind, id, name] = labels.clone();
                    ([kind, id, name, ("part", part.to_owned())], bytes)
                })
            });
            registry.gauges(
                "dfs_quota_part_bytes",
                "Bytes under a quota, by part",
                parts,
            );
        }
        let unit = unit.as_str();
        let used = series
            .iter()
            .map(|(labels, used, ..)| (labels.clone(), *used));
        registry.gauges(&format!("dfs_quota_used_{unit}"), "Usage of a quota", used);
        let limits = series
            .into_iter()
            .map(|(labels, _, limit, _)| (labels, limit));
        registry.gauges(
            &format!("dfs_quota_limit_{unit}"),
            "Limit of a quota",
            limits,
        );
    }
}

fn labels(id: QuotaId, subject: &QuotaSubject, with_names: bool) -> [(&'static str, String); 3] {
    let (kind, id) = match id {
        QuotaId::Dir(inode) => ("directory", inode.to_string()),
        QuotaId::User(uid) => ("user", uid.to_string()),
    };
    let name = match subject {
        _ if !with_names => "",
        QuotaSubject::Dir(path) => path.as_str(),
        QuotaSubject::User(name) => name,
    };
    [
        ("kind", kind.to_owned()),
        ("id", id),
        ("name", name.to_owned()),
    ]
}
