//! Cuts the power at every disk operation of a script, with several outcomes each. Every
//! acknowledged write must survive, or its group must report a torn tail.

use crate::wal::handle::Wal;
use crate::wal::tests::{
    G1, G2, all, append, at, entry, open, options, run, sized_entry, try_open,
};
use crate::wal::types::{LogEntry, LogPosition};
use bytes::Bytes;
use dfs_core::types::{GroupId, LogIndex};
use dfs_env::sim::SimDisk;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The acknowledged state of a group.
#[derive(Clone, Debug, Default)]
struct Acknowledged {
    entries: BTreeMap<LogIndex, LogEntry>,
    purged: LogPosition,
    vote: u64,
}

/// Runs the script, recording every acknowledged step and the last attempted ones.
struct Script {
    wal: Arc<Wal>,
    done: BTreeMap<GroupId, Acknowledged>,
    /// Attempted votes, purges and truncations, which may or may not have taken effect.
    tried_vote: BTreeMap<GroupId, u64>,
    tried_purge: BTreeMap<GroupId, LogIndex>,
    tried_truncate: BTreeMap<GroupId, LogIndex>,
}

type Step = Result<(), ()>;

impl Script {
    async fn append(
        &mut self,
        group: GroupId,
        term: u64,
        first: u64,
        count: u64,
        len: usize,
    ) -> Step {
        let entries: Vec<LogEntry> = (first..first + count)
            .map(|i| sized_entry(group, term, i, len))
            .collect();
        append(&self.wal, group, entries.clone())
            .await
            .map_err(drop)?;
        let done = &mut self.done.entry(group).or_default().entries;
        done.extend(entries.into_iter().map(|e| (e.position.index, e)));
        Ok(())
    }

    async fn vote(&mut self, group: GroupId, vote: u64) -> Step {
        self.tried_vote.insert(group, vote);
        self.wal
            .save_vote(group, Bytes::from(vote.to_string()))
            .await
            .map_err(drop)?;
        self.done.entry(group).or_default().vote = vote;
        Ok(())
    }

    async fn truncate(&mut self, group: GroupId, last: LogPosition) -> Step {
        self.tried_truncate.insert(group, last.index);
        self.wal
            .truncate_after(group, Some(last))
            .await
            .map_err(drop)?;
        self.tried_truncate.remove(&group);
        self.done
            .entry(group)
            .or_default()
            .entries
            .retain(|index, _| *index <= last.index);
        Ok(())
    }

    async fn purge(&mut self, group: GroupId, upto: LogPosition) -> Step {
        self.tried_purge.insert(group, upto.index);
        self.wal.purge(group, upto).await.map_err(drop)?;
        let done = self.done.entry(group).or_default();
        done.purged = upto;
        done.entries.retain(|index, _| *index > upto.index);
        Ok(())
    }

    async fn play(&mut self) -> Step {
        self.purge(G1, at(0, 1)).await?;
        self.vote(G1, 1).await?;
        self.append(G1, 1, 2, 3, 100).await?;
        self.append(G2, 1, 1, 2, 700).await?;
        self.vote(G2, 1).await?;
        self.wal.save_committed(G1, Bytes::from_static(b"4"));
        self.append(G1, 1, 5, 4, 900).await?;
        tokio::time::sleep(options().sync_marker_after * 3).await;
        self.truncate(G1, at(1, 6)).await?;
        self.append(G1, 2, 7, 2, 900).await?;
        for round in 0..8 {
            let first = 9 + 5 * round;
            self.append(G1, 2, first, 5, 800).await?;
            self.purge(G1, at(2, first)).await?;
            self.vote(G1, 2 + round).await?;
        }
        tokio::time::sleep(options().sync_marker_after * 3).await;
        self.append(G2, 3, 3, 1, 10).await?;
        Ok(())
    }
}

async fn check(script: &Script, wal: &Wal, what: &str) {
    assert_eq!(
        wal.corrupt_entries(),
        [],
        "{what}: a crash must not corrupt entries"
    );
    for (group, done) in &script.done {
        let state = wal.state(*group);
        let vote: u64 = state
            .vote
            .as_deref()
            .map_or(0, |v| std::str::from_utf8(v).unwrap().parse().unwrap());
        let tried = script.tried_vote.get(group).copied().unwrap_or_default();
        assert!(
            vote == done.vote || vote == tried,
            "{what}: vote {vote} of {group}: {done:?}"
        );
        let purged = state.purged.unwrap_or_default().index;
        let tried = script.tried_purge.get(group).copied().unwrap_or_default();
        assert!(
            purged == done.purged.index || purged == tried,
            "{what}: {state:?}"
        );
        let found = all(wal, *group).await.unwrap();
        let found: BTreeMap<LogIndex, LogEntry> =
            found.into_iter().map(|e| (e.position.index, e)).collect();
        let truncated_at = script
            .tried_truncate
            .get(group)
            .copied()
            .unwrap_or(LogIndex(u64::MAX));
        for (index, entry) in &done.entries {
            if *index > purged && *index <= truncated_at {
                assert_eq!(found.get(index), Some(entry), "{what}: {group}: {state:?}");
            }
        }
    }
}

/// Runs the script with a power cut at the given operation, and checks each outcome.
async fn crash_at(operation: u64, variants: u64) -> bool {
    let disk = SimDisk::new(operation);
    disk.crash_at(operation);
    let Ok((wal, handles)) = try_open(&disk).await else {
        assert!(disk.is_crashed());
        for variant in 0..variants {
            let (wal, _) = open(&disk.crash_variant(variant)).await;
            assert!(wal.groups().is_empty());
        }
        return true;
    };
    let mut script = Script {
        wal,
        done: BTreeMap::new(),
        tried_vote: BTreeMap::new(),
        tried_purge: BTreeMap::new(),
        tried_truncate: BTreeMap::new(),
    };
    let ended = script.play().await.is_ok();
    assert_eq!(handles.spawn.panics(), Vec::<String>::new());
    let crashed = disk.is_crashed();
    assert!(ended || crashed);
    handles.spawn.stop();
    for variant in 0..variants {
        let what = format!("power cut at operation {operation}, outcome {variant}");
        let after = disk.crash_variant(variant);
        let (wal, handles) = open(&after).await;
        check(&script, &wal, &what).await;
        // The log accepts more writes and survives another power cut.
        let last = wal.state(G1).last.unwrap_or_default().index.0;
        wal.clear_torn_tail(G1).await.unwrap();
        append(&wal, G1, vec![entry(G1, 9, last + 1)])
            .await
            .unwrap();
        handles.spawn.stop();
        let (wal, _) = open(&after.crash()).await;
        check(&script, &wal, &format!("{what}, again")).await;
        assert!(wal.state(G1).torn_tail.is_none(), "{what}");
        let new = wal
            .read(G1, LogIndex(last + 1), LogIndex(last + 2), 1)
            .await
            .unwrap();
        assert_eq!(new, [entry(G1, 9, last + 1)], "{what}");
    }
    crashed
}

#[test]
fn acknowledged_writes_survive_a_power_cut_at_every_operation() {
    let mut operation = 1;
    while run(crash_at(operation, 4)) {
        operation += 1;
    }
    assert!(operation > 100, "only {operation} operations");
}

/// A power cut during recovery does not change what the next recovery finds.
#[test]
fn a_power_cut_while_opening_loses_nothing() {
    run(async {
        for operation in 1..12 {
            let disk = SimDisk::new(operation);
            let (wal, handles) = open(&disk).await;
            append(&wal, G1, vec![entry(G1, 1, 1), entry(G1, 1, 2)])
                .await
                .unwrap();
            wal.save_vote(G1, Bytes::from_static(b"v")).await.unwrap();
            handles.spawn.stop();
            let disk = disk.crash();
            disk.crash_at(operation);
            let _ = try_open(&disk).await;
            let (wal, _) = open(&disk.crash()).await;
            assert_eq!(all(&wal, G1).await.unwrap().len(), 2);
            assert_eq!(wal.state(G1).vote.as_deref(), Some(&b"v"[..]));
            assert!(wal.corrupt_entries().is_empty());
        }
    });
}

/// The entries of group 1 are synced. A write for group 2 is torn, with any part of it surviving.
#[test]
fn torn_write_affects_only_its_groups_and_is_marked_unwritten() {
    run(async {
        let mut torn = 0;
        let mut unwritten = 0;
        for seed in 0..60 {
            let disk = SimDisk::new(seed);
            let (wal, handles) = open(&disk).await;
            append(&wal, G1, vec![entry(G1, 1, 1)]).await.unwrap();
            append(&wal, G2, vec![entry(G2, 1, 1)]).await.unwrap();
            tokio::time::sleep(options().sync_marker_after * 3).await;
            // Crash during the batch's write, not its sync.
            disk.crash_at(disk.mutations() + 1);
            append(&wal, G2, vec![sized_entry(G2, 1, 2, 3_000)])
                .await
                .unwrap_err();
            handles.spawn.stop();
            let (wal, _) = open(&disk.crash()).await;
            assert_eq!(wal.corrupt_entries(), []);
            assert_eq!(all(&wal, G1).await.unwrap(), [entry(G1, 1, 1)]);
            // A torn tail of unknown groups would never be cleared.
            assert_eq!(wal.state(GroupId(3)).torn_tail, None);
            let found = all(&wal, G2).await.unwrap();
            assert_eq!(found[0], entry(G2, 1, 1));
            let Some(torn_tail) = wal.state(G2).torn_tail else {
                continue;
            };
            torn += 1;
            unwritten += u64::from(torn_tail.unwritten);
            // An intact directory identifies the groups of the write.
            if let Some(lost_to) = torn_tail.lost_to {
                assert_eq!(lost_to, LogIndex(2));
                assert!(!torn_tail.vote_may_be_lost && wal.state(G1).torn_tail.is_none());
            }
        }
        assert!(
            torn > 4 && unwritten == torn,
            "{torn} torn tails, {unwritten} unwritten"
        );
    });
}

/// Cuts the power while a startup replaces the unused segment of an earlier startup.
#[test]
fn a_power_cut_while_an_empty_segment_is_replaced_loses_nothing() {
    run(async {
        for operation in 1.. {
            let disk = SimDisk::new(operation);
            let (wal, handles) = open(&disk).await;
            append(&wal, G1, vec![entry(G1, 1, 1), entry(G1, 1, 2)])
                .await
                .unwrap();
            wal.save_vote(G1, Bytes::from_static(b"v")).await.unwrap();
            handles.spawn.stop();
            let disk = disk.crash();
            let (_, handles) = open(&disk).await;
            handles.spawn.stop();
            let disk = disk.kill();
            disk.crash_at(operation);
            let completed = try_open(&disk).await.is_ok() && !disk.is_crashed();
            for variant in 0..4 {
                let (wal, _) = open(&disk.crash_variant(variant)).await;
                let what = format!("cut at {operation}, outcome {variant}");
                assert_eq!(all(&wal, G1).await.unwrap().len(), 2, "{what}");
                let state = wal.state(G1);
                assert_eq!(state.vote.as_deref(), Some(&b"v"[..]), "{what}");
                assert!(
                    state.torn_tail.is_none() && wal.corrupt_entries().is_empty(),
                    "{what}"
                );
                let old = wal.segments().len();
                assert!(old <= 2, "{what}: {old} segments");
            }
            if completed {
                assert!(operation > 4, "some power cuts interrupted the startup");
                break;
            }
        }
    });
}
