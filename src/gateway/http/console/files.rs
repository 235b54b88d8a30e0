//! Pure: the files of the console. A file in `assets/` is served only if it is listed here.

macro_rules! embedded {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("assets/", $name))),)*]
    };
}

/// The name of each file below `assets/`, and its content.
pub(super) const ALL: &[(&str, &str)] = embedded![
    "admin/drain.js",
    "admin/policies.js",
    "admin/settings.js",
    "admin/user-dialogs.js",
    "admin/users.js",
    "files/access.js",
    "files/details.js",
    "files/dialogs.js",
    "files/list.js",
    "files/listing.js",
    "files/preview.js",
    "files/queue.js",
    "files/search.js",
    "files/snapshots.js",
    "files/uploads.js",
    "files/view.js",
    "index.html",
    "lib/api.js",
    "lib/cluster.js",
    "lib/format.js",
    "lib/route.js",
    "lib/session.js",
    "lib/theme.js",
    "lib/treemap.js",
    "lib/ui.js",
    "logo.svg",
    "main.js",
    "parts/chart.js",
    "parts/dialog.js",
    "parts/health.js",
    "parts/icon.js",
    "parts/shell.js",
    "parts/widgets.js",
    "style/base.css",
    "style/parts.css",
    "style/views.css",
    "vendor/LICENSES.txt",
    "vendor/hooks.js",
    "vendor/htm.js",
    "vendor/preact.js",
    "vendor/uplot.css",
    "vendor/uplot.js",
    "views/backups.js",
    "views/buckets.js",
    "views/events.js",
    "views/keys.js",
    "views/lifecycle.js",
    "views/nodes.js",
    "views/overview.js",
    "views/quotas.js",
    "views/repair.js",
    "views/shards.js",
    "views/sign-in.js",
    "views/versioning.js",
];

#[cfg(test)]
mod tests {
    use super::ALL;
    use std::path::Path;

    fn count_files(directory: &Path) -> usize {
        let paths = directory.read_dir().unwrap().map(|it| it.unwrap().path());
        let count = |path: &Path| if path.is_dir() { count_files(path) } else { 1 };
        paths.map(|path| count(&path)).sum()
    }

    #[test]
    fn every_file_is_listed() {
        let assets = Path::new(env!("CARGO_MANIFEST_DIR")).join("console/assets");
        assert_eq!(ALL.len(), count_files(&assets));
    }

    #[test]
    fn all_files_together_take_at_most_320_kib() {
        let bytes: usize = ALL.iter().map(|(_, content)| content.len()).sum();
        assert!(bytes <= 320 * 1024, "{bytes} bytes");
    }
}
