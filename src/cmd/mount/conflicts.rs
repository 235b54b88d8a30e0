//! `dfs mount --conflicts`: lists the rescue copies on this machine.

use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::context::Context;
use dfs_core::config::units::human_size;
use dfs_core::error::Error;
use dfs_core::types::WallTime;
use dfs_gateway_fuse::{RescueCopy, RescueDirs};
use dfs_json::{RescueCopiesJson, RescueCopyJson, Time};
use std::os::unix::fs::MetadataExt;

pub(super) fn list(dirs: &RescueDirs, cx: &Context) -> Outcome {
    let failed = |error| Error::failed(format!("cannot list the rescue copies ({error})"));
    let found = dirs.list().map_err(failed)?;
    if cx.json() {
        let copies = found.iter().map(document).collect();
        return cx.out.json(&RescueCopiesJson { copies });
    }
    if found.is_empty() {
        return cx.advise(format_args!("there are no rescue copies in {dirs}"));
    }
    let mut table = Table::new(&["SAVED", "SIZE", "STATE", "PATH", "COPY"]);
    for copy in &found {
        let shown = document(copy);
        table.row(vec![
            Time::human(saved_at(copy)).to_string(),
            human_size(shown.size),
            shown.state.into(),
            shown.path.unwrap_or("?").into(),
            shown.copy,
        ]);
    }
    cx.out.text(table)?;
    cx.advise(
        "copy only a complete copy back to its PATH: any other has zeros in the ranges that COPY.json \
         lists; delete both when you are done",
)
}

fn document(copy: &RescueCopy) -> RescueCopyJson<'_> {
    let record = copy.record.as_ref();
    RescueCopyJson {
        copy: copy.file.to_string_lossy().into_owned(),
        uid: copy.metadata.uid(),
        saved: Time::exact(saved_at(copy)).to_string(),
        size: copy.metadata.len(),
        state: match record {
            None => "unfinished",
            Some(record) if record.lacks_changes => "incomplete",
            Some(record) if record.missing.is_empty() => "complete",
            Some(_) => "partial",
        },
        path: record.map(|it| it.path.as_str()),
        cause: record.map(|it| it.cause.as_str()),
        version: record.and_then(|it| it.version),
        missing: record.map_or(&[], |it| &it.missing),
    }
}

fn saved_at(copy: &RescueCopy) -> WallTime {
    WallTime(copy.metadata.mtime().saturating_mul(1_000))
}
