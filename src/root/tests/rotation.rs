//! Tests the steps of a CA rotation.

use super::*;
use dfs_core::types::{CaGeneration, ClusterIncarnation};
use dfs_proto::ca::{CaState, OLDER_CAS_MAX, Step, TrustedCa};
use dfs_proto::{AccessKey, EventQuery, KeyActions, KeyScope};

fn command(change: CaChange) -> RootCommand {
    RootCommand::Ca {
        change: Box::new(change),
        node: NodeId(1),
        time: WallTime(9),
    }
}

fn add_key(ca: u32, id: &str) -> RootCommand {
    let key = Box::new(AccessKey {
        id: id.into(),
        sealed_secret: Bytes::from_static(b"old"),
        scope: KeyScope {
            prefix: DfsPath::root(),
            actions: KeyActions::ALL,
            admin: false,
            expires: None,
        },
        created: WallTime(1),
        parent: None,
        identity: None,
    });
    RootCommand::AddAccessKey {
        ca: CaGeneration(ca),
        user: "admin".into(),
        key,
    }
}

impl Records {
    /// Returns a cluster of two nodes, with the access key `K` and the unused token 9.
    fn before_rotation() -> Records {
        let mut records = Records::bootstrapped();
        records.join(2);
        for command in [
            RootCommand::NodeStarted(info(2, 1)),
            add_key(0, "K"),
            token(9, ann(false)),
        ] {
            records.apply_now(command).unwrap();
        }
        records
    }

    fn join(&mut self, node: u64) {
        self.apply_now(token(node, Role::Node)).unwrap();
        self.apply_now(spend(node, 1, Some(info(0, 0)))).unwrap();
    }

    fn state(&self) -> CaState {
        CaState::of(&cluster(self).unwrap().extensions)
    }

    fn step(&self) -> Option<Step> {
        self.state().rotation.map(|it| it.step)
    }

    fn trusted(&self) -> Vec<u32> {
        self.state()
            .rotation
            .unwrap()
            .trusted()
            .map(|ca| ca.generation.0)
            .collect()
    }

    fn change(&mut self, change: CaChange) -> Result<(), Code> {
        self.apply_now(command(change))
            .map(drop)
            .map_err(|error| error.code)
    }

    fn next_start(&self, is_compromised: bool) -> CaChange {
        let number = self.state().newest().0 + 1;
        CaChange::Start {
            target: TrustedCa {
                generation: CaGeneration(number),
                certificate: format!("ca {number}").into(),
                cross_certificate: Bytes::from_static(b"cross"),
            },
            sealed_target: format!("sealed {number}").into(),
            signer: self.state().signer,
            is_compromised,
            operator_key: Some([4; 32]),
        }
    }

    fn start(&mut self, is_compromised: bool) {
        self.change(self.next_start(is_compromised)).unwrap();
    }

    fn stored_by(&self, nodes: &[u64]) -> CaChange {
        let epoch = self.ticket_epochs().pop().unwrap() + 1;
        CaChange::Advance(StoredStep {
            target: self.state().newest(),
            step: self.step().unwrap(),
            nodes: nodes.iter().copied().map(NodeId).collect(),
            resealed: vec![("K".into(), Bytes::from_static(b"new"))],
            older_ciphers: vec![Bytes::from_static(b"older")],
            view_version: self.version(),
            ticket_key: Some(TicketKey {
                epoch,
                key: [8; 32],
                created: ShardTime(0),
            }),
        })
    }

    fn advance(&mut self, steps: usize) {
        for _ in 0..steps {
            self.change(self.stored_by(&[1, 2])).unwrap();
        }
    }

    fn finish(&mut self) -> Result<(), Code> {
        self.change(CaChange::Finish(self.state().newest()))
    }

    fn ticket_epochs(&self) -> Vec<u64> {
        ticket_keys(self)
            .unwrap()
            .iter()
            .map(|key| key.epoch)
            .collect()
    }

    fn secrets(&self) -> Vec<Bytes> {
        let keys = user(self, "admin").unwrap().unwrap().account.access_keys();
        keys.into_iter().map(|key| key.sealed_secret).collect()
    }
}

#[test]
fn a_step_starts_only_after_every_node_has_stored_the_previous_one() {
    let mut records = Records::before_rotation();
    records.start(false);
    records.join(3);
    for step in [Step::Trust, Step::Issue, Step::Exclude, Step::Retire] {
        assert_eq!(records.finish().is_ok(), step == Step::Retire);
        for nodes in [[1, 2], [1, 3]] {
            assert_eq!(records.change(records.stored_by(&nodes)), Err(Code::Busy));
        }
        assert_eq!(records.step(), Some(step));
        let stored = records.stored_by(&[1, 2, 3]);
        records.change(stored.clone()).unwrap();
        let after = records.state();
        records.change(stored).unwrap();
        assert_eq!(records.state(), after, "a duplicate changes nothing");
    }
    assert_eq!(records.step(), None);
    let logged = crate::events(
        &records,
        EventQuery {
            after: None,
            limit: 9,
        },
    )
    .unwrap();
    let codes = Vec::from_iter(logged.stored.into_iter().map(|(_, event)| event.code));
    assert_eq!(
        codes,
        ["ca_rotation_started", "ca_nodes_reissued", "ca_retired"]
    );
}

#[test]
fn no_access_key_stays_sealed_under_the_old_ca() {
    let mut records = Records::before_rotation();
    records.start(false);
    let outdated = records.stored_by(&[1, 2]);
    records.apply_now(add_key(0, "L")).unwrap();
    assert_eq!(records.change(outdated), Err(Code::Busy));
    assert_eq!(ca(&records).unwrap().certificate, "ca");
    records.advance(1);
    assert_eq!(ca(&records).unwrap().encrypted, "sealed 1");
    assert_eq!(records.secrets(), ["new", ""]);
    assert_eq!(
        records.apply_now(add_key(0, "M")).unwrap_err().code,
        Code::Busy
    );
    records.apply_now(add_key(1, "M")).unwrap();
}

#[test]
fn finishing_revokes_tokens_and_join_secrets_but_no_running_ticket() {
    let mut records = Records::before_rotation();
    records.apply_now(token(8, Role::JoinSecret)).unwrap();
    records.start(false);
    records.advance(3);
    records.apply_now(spend(9, 1, None)).unwrap();
    assert_eq!(pending_users(&records).unwrap(), ["admin"]);
    records
        .change(CaChange::UserReissued("admin".into(), CaGeneration(1)))
        .unwrap();
    assert!(pending_users(&records).unwrap().is_empty());
    assert_eq!(
        records.change(CaChange::Finish(CaGeneration::FIRST)),
        Err(Code::Conflict)
    );
    records.finish().unwrap();
    assert_eq!(records.trusted(), [1]);
    assert!(token_infos(&records, ShardTime(0)).unwrap().is_empty());
    assert_eq!(records.ticket_epochs(), [1, 2]);
    records.change(CaChange::DropTicketKeys(2)).unwrap();
    assert_eq!(records.ticket_epochs(), [2]);
    records.advance(1);
    records.start(false);
    assert_eq!(records.trusted(), [1, 2]);
    assert_eq!(pending_users(&records).unwrap(), ["admin", "ann"]);
}

#[test]
fn after_a_compromise_nothing_is_issued_until_forged_nodes_are_excluded() {
    let mut records = Records::before_rotation();
    records.start(false);
    records.advance(3);
    records.start(true);
    assert_eq!(records.trusted(), [0, 1, 2]);
    assert!(records.state().is_compromised(CaGeneration(1)));
    assert!(records.secrets().is_empty());
    assert!(records.apply_now(spend(9, 1, None)).is_err());
    records
        .apply_now(RootCommand::NodeStarted(info(2, 2)))
        .unwrap();
    for _ in 0..4 {
        let moved = NodeInfo {
            address: "10.6.6.6:1".into(),
            ..info(2, 3)
        };
        let key = add_key(records.state().signer.0, "L");
        for command in [token(7, ann(true)), key, RootCommand::NodeStarted(moved)] {
            assert_eq!(
                records.apply_now(command).is_ok(),
                records.step() == Some(Step::Ready)
            );
        }
        records.advance(1);
    }
    records.finish().unwrap();
    assert_eq!(records.ticket_epochs(), [3]);
}

#[test]
fn a_ca_that_a_removed_node_may_have_is_replaced_too() {
    for (steps, trusted) in [(0, &[0, 2][..]), (3, &[0, 1, 2])] {
        let mut records = Records::before_rotation();
        records.start(true);
        records.advance(steps);
        let remove = RootCommand::SetState {
            node: NodeId(2),
            state: NodeState::Removed,
            view_version: None,
        };
        records.apply_now(remove).unwrap();
        assert_eq!(records.change(records.stored_by(&[1])), Err(Code::Busy));
        assert_eq!(records.finish(), Err(Code::Conflict));
        records.start(false);
        assert_eq!(records.trusted(), trusted);
        assert_eq!(
            records.state().compromise().unwrap().first_safe,
            CaGeneration(1)
        );
        records.change(records.stored_by(&[1])).unwrap();
    }
}

#[test]
fn outdated_starts_and_too_many_cas_are_rejected() {
    let mut records = Records::before_rotation();
    for _ in 0..OLDER_CAS_MAX {
        let start = records.next_start(false);
        records.change(start.clone()).unwrap();
        assert_eq!(records.change(start), Err(Code::Busy));
        let by_old_signer = records.next_start(false);
        records.advance(1);
        assert_eq!(records.change(by_old_signer), Err(Code::Busy));
    }
    assert_eq!(
        records.change(records.next_start(true)),
        Err(Code::Conflict)
    );
}

#[test]
fn a_recovery_takes_the_rotation_from_the_newest_view() {
    let mut lost = Records::before_rotation();
    lost.start(false);
    lost.advance(2);
    let mut behind = Records::before_rotation();
    let rollback = Rollback {
        view: view(&lost).unwrap(),
        replica: ReplicaId(5),
        group: GroupId(1),
        ids_end: 0,
    };
    let recover = RootCommand::Recover {
        incarnation: ClusterIncarnation(1),
        lost: vec![NodeId(2)],
        rollback: Some(Box::new(rollback)),
    };
    behind.apply_now(recover).unwrap();
    assert_eq!(ca(&behind).unwrap(), ca(&lost).unwrap());
    assert_eq!(behind.secrets(), ["new"]);
    assert!(behind.state().rotation.unwrap().needs_restart());
}

#[test]
fn formats_are_stable() {
    let mut records = Records::before_rotation();
    let start = records.next_start(true);
    records.start(true);
    records.advance(3);
    let changes = [
        start,
        records.stored_by(&[1, 2]),
        CaChange::Finish(CaGeneration(1)),
        CaChange::UserReissued("ann".into(), CaGeneration(1)),
        CaChange::DropTicketKeys(2),
    ];
    let stored = (
        changes.map(command),
        add_key(1, "K"),
        cluster(&records).unwrap().extensions,
    );
    codec::golden::value("root-ca-rotation", &stored);
}
