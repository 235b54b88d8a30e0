//! Pure: chooses the parts in which the leader proposes the operations that a shard has deferred.
//!
//! Each part has the id of the client's request, and skips all other operations. The shard's cached
//! reply records the progress, so after a failure the client's retry continues where it stopped.

use dfs_proto::{Mutation, Op, OpResult, is_deferred};

/// A request of which some operations are deferred.
pub(crate) struct Division<'a> {
    mutation: &'a Mutation,
    /// One for each operation.
    pub results: Vec<OpResult>,
    /// The indices of the operations in the next part; empty at the end.
    part: Vec<usize>,
}

impl<'a> Division<'a> {
    /// Starts from the shard's reply to the entire request.
    pub fn new(mutation: &'a Mutation, results: Vec<OpResult>) -> Division<'a> {
        let mut division = Division {
            mutation,
            results,
            part: Vec::from_iter(open_ops(mutation)),
        };
        division.choose_part();
        division
    }

    /// Returns the operations of the next part; `None` once all have their results.
    pub fn next_part(&self) -> Option<Vec<Op>> {
        let mut ops = vec![Op::Skip; self.results.len()];
        for &at in &self.part {
            ops[at] = self.mutation.ops[at].clone();
        }
        (!self.part.is_empty()).then_some(ops)
    }

    /// Records the shard's reply to that part.
    pub fn record(&mut self, results: &[OpResult]) {
        for &at in &self.part {
            self.results[at] = results[at];
        }
        self.choose_part();
    }

    /// Takes twice as many operations as the last part has executed, so that each is logged about
    /// twice. If it has executed none, takes half of it; a single operation is never deferred.
    fn choose_part(&mut self) {
        let is_left = |at: &usize| is_deferred(&self.results[*at]);
        let count = match self.part.iter().filter(|at| !is_left(at)).count() {
            0 => self.part.len().div_ceil(2),
            executed => 2 * executed,
        };
        self.part = open_ops(self.mutation)
            .filter(is_left)
            .take(count)
            .collect();
    }
}

/// Returns the indices of the operations that the client does not skip.
fn open_ops(mutation: &Mutation) -> impl Iterator<Item = usize> {
    (0..mutation.ops.len()).filter(|at| mutation.ops[*at] != Op::Skip)
}
