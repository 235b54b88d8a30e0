//! Tests the token that admits any number of nodes.

use super::*;

#[test]
fn a_join_secret_admits_each_key_once_until_it_is_removed() {
    let mut records = Records::bootstrapped();
    records.apply_now(token(5, Role::JoinSecret)).unwrap();
    let join = |key| spend(5, key, Some(info(0, 0)));
    let joined = |node| Ok(RootOutput::Joined(NodeId(node)));
    assert_eq!(records.apply_now(join(1)), joined(2));
    assert_eq!(records.apply_at(2 * TOKEN_MS_MAX, join(2)), joined(3));
    assert_eq!(records.apply_now(join(1)), joined(2));
    assert!(token_infos(&records, ShardTime(9)).unwrap()[0].is_join_secret());

    // A node that was removed before it started gets another id.
    let remove = RootCommand::SetState {
        node: NodeId(2),
        state: NodeState::Removed,
        view_version: None,
    };
    records.apply_now(remove).unwrap();
    assert_eq!(records.apply_now(join(1)), joined(4));

    let user = records.apply_now(spend(5, 3, None));
    assert_eq!(user.unwrap_err().code, Code::Denied);
    records.apply_now(RootCommand::RemoveToken(5)).unwrap();
    assert_eq!(records.apply_now(join(1)).unwrap_err().code, Code::Denied);
}

#[test]
fn the_record_of_a_join_secret_is_stable() {
    codec::golden::value("root-join-secret", &TokenRecord::join_secret(5, [6; 32]));
}
