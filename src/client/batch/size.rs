//! Pure: checks the size of an atomic batch while it is built. A copy of a few bytes expands to the
//! content, the extents and the extended attributes of its source.

use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::limits::{ATOMIC_BATCH_OPS_MAX, MUTATION_BYTES_MAX, REQUEST_EXTENTS_MAX};
use dfs_proto::{Op, XattrChange};

/// Extended attributes in the files of one batch. Each takes about 150 bytes of memory, however
/// short it is.
const XATTRS_MAX: usize = 50_000;

/// The totals of some operations.
#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    ops: usize,
    bytes: usize,
    extents: usize,
    xattrs: usize,
}

impl Size {
    /// Adds an operation.
    ///
    /// # Errors
    /// `usage`, naming the limit, if the operations no longer fit in one request.
    pub(super) fn add(&mut self, op: &Op) -> Result<()> {
        self.ops += 1;
        self.bytes += codec::encoded_len(op);
        self.extents += op.extents().len();
        if let Op::Write(write) = op
            && let Some(XattrChange::Replace(xattrs)) = write.attrs.xattrs.as_deref()
        {
            self.xattrs += xattrs.0.len();
        }
        for (total, max, what) in [
            (
                self.ops,
                ATOMIC_BATCH_OPS_MAX,
                "operations and sources of copies",
            ),
            (
                self.bytes,
                MUTATION_BYTES_MAX,
                "bytes, counting each small file and each copy of one",
            ),
            (self.extents, REQUEST_EXTENTS_MAX, "chunks in the copies"),
            (self.xattrs, XATTRS_MAX, "extended attributes"),
        ] {
            if total > max {
                let why = format!("the batch is too large (at most {max} {what})");
                return Err(Error::usage(why).hint("split it into several batches"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::TestCluster;
    use crate::{BatchContent, BatchOp, NoProgress, Overwrite, PutOptions};
    use dfs_core::types::DfsPath;

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_rejected_before_all_its_copies_are_expanded() {
        let client = TestCluster::one().client(None).await;
        let options = PutOptions::default();
        let path = |text: &str| DfsPath::parse(text).unwrap();
        let put = |to: &str, content| BatchOp::Put {
            to: path(to),
            content,
            mode: None,
            overwrite: Overwrite::IfAbsent,
        };
        let copy = |from| BatchContent::Copy {
            from: path(from),
            version: None,
        };
        // A link is stored in the metadata, so each copy has all its bytes.
        let link = BatchContent::Symlink(vec![b'x'; 4_000].into());
        let old = [put("/old", link.clone())];
        client
            .fs()
            .atomic_batch(&old, &options, &NoProgress)
            .await
            .unwrap();
        for source in ["/new", "/old"] {
            let mut ops = vec![put("/new", link.clone())];
            ops.extend((0..2_200).map(|at| put(&format!("/{at}"), copy(source))));
            ops.push(put("/last", copy("/missing")));
            let rejected = client.fs().atomic_batch(&ops, &options, &NoProgress).await;
            let error = rejected.unwrap_err().error;
            assert!(error.message.contains("at most 8388608 bytes"), "{error}");
        }
    }
}
