//! Pure: checks the records of cross-shard transactions: intents and transactions match, and each
//! shard that is to be destroyed is a child.

use crate::check::Check;
use crate::schema::keys;
use crate::schema::txn_record::Transaction;
use crate::state::intents::REMOVED_TXN;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, TxnId};
use std::collections::BTreeMap;

impl Check<'_> {
    pub(super) fn transactions(&mut self) -> Result<()> {
        let mut expected_intents = BTreeMap::new();
        self.scan_prefix(&keys::table(keys::TRANSACTIONS), |this, key, value| {
            let txn = keys::number_at(key, 1).map_or(TxnId(0), TxnId);
            match this.decoded::<Transaction>(format_args!("transaction {txn}"), value) {
                Some(Transaction::Prepared(prepared)) => {
                    let names = prepared.names.iter();
                    let intents = names.map(|(dir, name)| keys::intent(*dir, name));
                    let root = prepared.locks_root.then(keys::freeze_intent);
                    expected_intents.extend(intents.chain(root).map(|key| (key, txn)));
                }
                Some(Transaction::Frozen(_) | Transaction::FrozenForSnapshot(_)) => {
                    expected_intents.insert(keys::freeze_intent(), txn);
                }
                Some(
                    Transaction::Committed(_)
                    | Transaction::Aborted { .. }
                    | Transaction::JunctionExported { .. },
                )
                | None => {}
            }
            Ok(())
        })?;
        self.scan_prefix(&keys::table(keys::INTENTS), |this, key, value| {
            let txn = this.decoded::<TxnId>("intent", value);
            // The shard was removed with the directory that it was attached to.
            if txn == Some(REMOVED_TXN) && key == keys::freeze_intent() {
                return Ok(());
            }
            match txn {
                Some(txn) if expected_intents.remove(key) == Some(txn) => {}
                Some(txn) => this.problem(format!(
                    "an intent of transaction {txn} has no matching transaction"
                )),
                None => this.problem("an unreadable intent has no matching transaction".to_owned()),
            }
            Ok(())
        })?;
        self.scan_prefix(&keys::table(keys::TO_DESTROY), |this, key, _| {
            let shard = keys::number_at(key, 1).map_or(GroupId(0), GroupId);
            if this.view.get(&keys::child_shard(shard))?.is_none() {
                this.problem(format!(
                    "shard {shard} is to be destroyed but is not a child shard"
                ));
            }
            Ok(())
        })?;
        for txn in expected_intents.into_values() {
            self.problem(format!("transaction {txn} has no intent"));
        }
        Ok(())
    }
}
