//! Writes a [`RestoreTree`] to a cluster or to a local directory. A repeated run skips the files that
//! are equal, and continues the unfinished ones.

use crate::client::Files;
use crate::download::GetOptions;
use crate::transfer::progress::Progress;
use crate::transfer::report::TreeReport;
use crate::transfer::restore::{RestoreOptions, RestoreTree};
use crate::tree::attrs::AttrMapper;
use crate::tree::keep::Verb;
use crate::tree::plan::{Comparison, Rules};
use crate::tree::remote::RemoteTree;
use crate::tree::run::{Job, Source};
use crate::tree::walk::Side;
use crate::upload::options::PutOptions;
use dfs_core::error::Result;
use dfs_core::types::DfsPath;
use dfs_env::Env;
use futures::future::BoxFuture;
use std::path::Path;

impl<'a> Files<'a> {
    /// Writes `source` as `to`, and merges it into what exists there. A file that already has the
    /// content and the modification time is kept, unless one of its chunks is lost or offline. A
    /// failure of a single entry is passed to `progress` and counted in the report.
    ///
    /// # Errors
    /// Only failures of the whole tree: the cluster or the store is unavailable, the cluster is full,
    /// or the root cannot be written.
    pub fn restore_tree(
        self,
        source: RestoreTree<'static>,
        to: &'a DfsPath,
        options: RestoreOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<TreeReport>> {
        Box::pin(async move {
            to.ensure_live()?;
            let rules = rules(Verb::Restore, options);
            let put = PutOptions {
                archive: options.archive,
                window_bytes: options.window_bytes,
                bytes_per_second: options.bytes_per_second,
                ..PutOptions::default()
            };
            let accounts = source.accounts.clone();
            let mapper = AttrMapper::by_name(rules.keep, Some(&accounts), self.client).await?;
            let target = Side::cluster(&RemoteTree::new(self.client, to));
            let job = Job::new(
                rules,
                Source::backup(source, options),
                target,
                &mapper,
                progress,
            );
            job.run_in_cluster(&put, false).await
        })
    }
}

impl RestoreTree<'static> {
    /// Writes the tree as the local path `to`, and nothing outside it. A file that is a copy already
    /// is kept. A failure of a single entry is passed to `progress` and counted in the report.
    ///
    /// # Errors
    /// Only failures of the whole tree: the store is unavailable, the disk is full, or the root
    /// cannot be written.
    pub fn write_local<'a>(
        self,
        env: &'a Env,
        to: &'a Path,
        options: RestoreOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<TreeReport>> {
        Box::pin(async move {
            let rules = rules(Verb::LocalRestore, options);
            let mapper = AttrMapper::by_number(rules.keep, None);
            let target = Side {
                unlocks: !options.dry_run,
                ..Side::local(env, to)
            };
            let job = Job::new(
                rules,
                Source::backup(self, options),
                target,
                &mapper,
                progress,
            );
            job.run_locally(&GetOptions::default()).await
        })
    }
}

fn rules(verb: Verb, options: RestoreOptions) -> Rules {
    Rules {
        comparison: Comparison::Content,
        replaces: options.overwrite,
        dry_run: options.dry_run,
        ..Rules::new(verb, options.archive, options.jobs)
    }
}
