//! Recognizes the directories of a mirror's target by their ids, when the walk does not list them.

use crate::api::error::left_alone;
use crate::tree::entry::TreeEntry;
use crate::tree::run::copier::Copier;
use dfs_core::error::Result;
use dfs_core::types::DfsPath;

impl Copier<'_> {
    /// Replaces by a conflict each directory that another writer has put at its path in the target of a
    /// mirror. The walk does not see its entries, which the owner and the mode of the source could disclose.
    pub(super) async fn reject_swapped_dirs(
        &self,
        paths: Vec<&DfsPath>,
        found: &mut [Result<Option<TreeEntry>>],
    ) -> Result<()> {
        let Some((mirror, base)) = self.mirror.zip(self.base).filter(|_| self.is_incremental)
        else {
            return Ok(());
        };
        let swapped = |path: &DfsPath| left_alone().at(self.target_side.name(path));
        let mut unknown = Vec::new();
        let mut formers = Vec::new();
        for (index, path) in paths.iter().copied().enumerate() {
            let id = match &found[index] {
                Ok(Some(entry)) if entry.is_dir() => entry.attrs.id,
                _ => continue,
            };
            if self.renamed.new_dirs.contains(&id) {
                continue;
            }
            let Some(former) = self.renamed.map.former_path(path) else {
                found[index] = Err(swapped(path));
                continue;
            };
            if !mirror.checked_dirs.contains(&(former.clone(), id)) {
                unknown.push((index, id));
                formers.push(former);
            }
        }
        let copies = base.target.find_all(&formers).await?;
        for ((index, id), copy) in unknown.into_iter().zip(copies) {
            match copy {
                Ok(Some(copy)) if copy.id() == id => {}
                Ok(_) => found[index] = Err(swapped(paths[index])),
                Err(error) => found[index] = Err(error),
            }
        }
        Ok(())
    }
}
