//! Pure: renders quotas.

use crate::output::table::Table;
use dfs_client::{QuotaInfo, QuotaSubject};
use dfs_core::config::units::human_size;
use dfs_core::types::QuotaUnit;

/// Returns a table of quotas. A `~` marks a usage that may be some seconds old.
pub fn render_quotas(quotas: &[QuotaInfo]) -> String {
    if quotas.is_empty() {
        return "no quotas\n".to_owned();
    }
    let mut table = Table::new(&[
        "QUOTA",
        "SIZE",
        "MAX SIZE",
        "ENTRIES",
        "MAX ENTRIES",
        "CURRENT",
        "VERSIONS",
        "UPLOADS",
        "HISTORY",
    ]);
    for quota in quotas {
        let mark = if quota.is_exact { "" } else { "~" };
        let mut cells = vec![name_of(&quota.subject)];
        for unit in QuotaUnit::ALL {
            let text = |value: u64| match unit {
                QuotaUnit::Bytes => human_size(value),
                QuotaUnit::Entries => value.to_string(),
            };
            cells.push(format!("{mark}{}", text(quota.usage.shown(unit))));
            cells.push(quota.limits.limit(unit).map_or("none".to_owned(), text));
        }
        let parts = quota.usage.parts();
        cells.extend([parts.current, parts.versions, parts.uploads, parts.history].map(human_size));
        table.row(cells);
    }
    table.to_string()
}

/// Returns a note for each limit that is below its usage.
pub fn excess_notes(quota: &QuotaInfo) -> impl Iterator<Item = String> {
    QuotaUnit::ALL.into_iter().filter_map(|unit| {
        let used = quota.usage.shown(unit);
        let limit = quota.limits.limit(unit).filter(|limit| *limit < used)?;
        Some(format!(
            "{}: the limit is below the usage ({used} of {limit} {} are used); nothing is removed, \
             but the usage cannot grow",
            name_of(&quota.subject),
            unit.as_str()
        ))
    })
}

fn name_of(subject: &QuotaSubject) -> String {
    match subject {
        QuotaSubject::Dir(path) => path.to_string(),
        QuotaSubject::User(name) => format!("user {name}"),
    }
}
