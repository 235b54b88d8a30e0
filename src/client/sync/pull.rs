//! Changes the local side, each entry under the condition that it is still as inspected.

use crate::download::tree::TreeGet;
use crate::local::{Attributes, Dir};
use crate::sync::item::Item;
use crate::transfer::report::NotKept;
use dfs_core::error::Result;
use dfs_env::Env;
use dfs_proto::EntryInfo;
use std::sync::Arc;

pub(super) struct Pull<'a> {
    /// Counts the copies itself.
    pub(super) tree: TreeGet<'a>,
    pub(super) env: &'a Env,
}

impl Pull<'_> {
    pub(super) async fn copy(&self, items: Vec<Item>) -> Result<()> {
        let file = |item: &Item| Ok((item.path.clone()?, item.entry().clone()));
        let files = items.iter().map(file).collect::<Result<_>>()?;
        self.tree.get_batch(files).await
    }

    pub(super) async fn set_attrs(&self, items: Vec<Item>) -> Vec<Result<NotKept>> {
        let attributes: Vec<_> = items.iter().map(|item| self.attributes(item)).collect();
        let set = move || {
            let all = items.iter().zip(&attributes);
            all.map(|(item, attributes)| item.entry().set_attributes(attributes))
                .collect()
        };
        self.env.run_blocking(set).await
    }

    pub(super) async fn finish_dir(&self, item: &Item, dir: Arc<Dir>) -> Result<NotKept> {
        let attributes = self.attributes(item);
        self.env.run_blocking(move || dir.finish(&attributes)).await
    }

    pub(super) async fn remove(&self, items: &[Item]) -> Vec<Result<()>> {
        let entries: Vec<_> = items.iter().map(|item| item.entry().clone()).collect();
        let remove = move || entries.iter().map(|e| e.remove_inspected()).collect();
        self.env.run_blocking(remove).await
    }

    pub(super) async fn make_dir(&self, item: &Item, mode: u16) -> Result<Arc<Dir>> {
        let entry = item.entry().clone();
        let made = self.env.run_blocking(move || entry.make_dir(mode, true));
        Ok(made.await?.dir)
    }

    fn attributes(&self, item: &Item) -> Attributes {
        let attrs = item.info.as_ref().and_then(EntryInfo::attrs);
        let (attrs, source) = attrs.zip(item.remote.as_ref()).expect("it has a source");
        let attributes = self.tree.download.attributes(attrs, source.xattrs.clone());
        attributes.replacing_xattrs()
    }
}
