//! Tests the commands about groups, rate limits, access keys and the removal of tokens.

use super::*;
use dfs_core::types::CaGeneration;
use dfs_proto::{AccessKey, KeyActions, KeyScope, RateLimits, UserAccount, UserChange};

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Returns a cluster with ann, of the groups staff and dev, and bob.
fn with_users() -> Records {
    let mut records = Records::bootstrapped();
    for (name, groups) in [("ann", names(&["staff", "dev"])), ("bob", Vec::new())] {
        let name = name.into();
        let uid = None;
        records.user_after(RootCommand::AddUser(NewUser { name, uid, groups }));
    }
    records
}

fn account(records: &Records, name: &str) -> UserAccount {
    view(records).unwrap().accounts.user(name).unwrap().clone()
}

fn add_group(records: &mut Records, name: &str, gid: Option<u32>) -> Result<Gid, Code> {
    let name = name.into();
    let gid = gid.map(Gid);
    match records.apply_now(RootCommand::AddGroup { name, gid }) {
        Ok(RootOutput::Group(gid)) => Ok(gid),
        other => Err(other.unwrap_err().code),
    }
}

fn set_ann(edit: impl FnOnce(&mut UserChange)) -> RootCommand {
    let mut change = UserChange {
        name: "ann".into(),
        ..UserChange::default()
    };
    edit(&mut change);
    RootCommand::SetUser(change)
}

fn access_key(id: &str, parent: Option<&str>) -> AccessKey {
    AccessKey {
        id: id.into(),
        sealed_secret: Bytes::from_static(b"sealed"),
        scope: KeyScope {
            prefix: DfsPath::parse("/a/b").unwrap(),
            actions: KeyActions::READ_ONLY,
            admin: false,
            expires: Some(WallTime(100)),
        },
        created: WallTime(1),
        parent: parent.map(str::to_owned),
        identity: None,
    }
}

fn add_key(records: &mut Records, user: &str, key: AccessKey) -> Result<AccessKey, Code> {
    let user = user.into();
    let key = Box::new(key);
    match records.apply_now(RootCommand::AddAccessKey {
        ca: CaGeneration::FIRST,
        user,
        key,
    }) {
        Ok(RootOutput::AccessKey(key)) => Ok(*key),
        other => Err(other.unwrap_err().code),
    }
}

fn key_ids(records: &Records, user: &str) -> Vec<String> {
    let keys = account(records, user).access_keys();
    keys.into_iter().map(|key| key.id).collect()
}

#[test]
fn a_change_of_a_user_touches_only_what_it_names_and_reaches_the_view() {
    let mut records = with_users();
    add_group(&mut records, "ops", None).unwrap();
    let before = records.version();
    let moved = set_ann(|it| {
        it.add_groups = names(&["ops", "staff"]);
        it.remove_groups = names(&["dev"]);
        it.requests_per_second = Some(5);
    });
    for _ in 0..2 {
        assert_eq!(records.user_after(moved.clone()).groups, ["ops"]);
        assert_eq!(records.version(), before + 1);
    }
    let user = records.user_after(set_ann(|it| {
        it.groups = names(&["dev", "bob", "bob"]);
        it.bytes_per_second = Some(7);
    }));
    assert_eq!((&*user.group, user.groups), ("dev", names(&["bob"])));
    let limits = RateLimits {
        requests_per_second: 5,
        bytes_per_second: 7,
    };
    assert_eq!(account(&records, "ann").limits(), limits);

    let many: Vec<String> = (0..SUPPLEMENTARY_GROUPS_MAX)
        .map(|n| format!("g{n}"))
        .collect();
    for name in &many {
        add_group(&mut records, name, None).unwrap();
    }
    for (change, code) in [
        (set_ann(|it| it.add_groups = many), Code::Usage),
        (set_ann(|it| it.groups = names(&["none"])), Code::NotFound),
        (set_ann(|it| it.name = "eve".into()), Code::NotFound),
        (
            set_ann(|it| it.remove_groups = names(&["dev"])),
            Code::Conflict,
        ),
    ] {
        assert_eq!(records.apply_now(change).unwrap_err().code, code);
    }
}

#[test]
fn a_removed_group_loses_its_members_and_its_gid_is_not_assigned_again() {
    let mut records = with_users();
    let ann = account(&records, "ann");
    let mut lagging = with_users();
    let primary = records.apply_now(RootCommand::RemoveGroup(ann.gid));
    assert_eq!(primary.unwrap_err().code, Code::Conflict);
    for _ in 0..2 {
        (records.apply_now(RootCommand::RemoveGroup(ann.groups[0]))).unwrap();
    }
    assert!(account(&records, "ann").groups.is_empty());
    assert!(add_group(&mut records, "dev", None).unwrap() > ann.groups[0]);

    let newer = view(&records).unwrap();
    (lagging.apply_now(recovery(1, Some(newer.clone())))).unwrap();
    assert_eq!(view(&lagging).unwrap().accounts, newer.accounts);

    for (name, gid, result) in [
        ("old", 100, Ok(Gid(100))),
        ("old", 100, Ok(Gid(100))),
        ("old", 101, Err(Code::Exists)),
        ("new", 100, Err(Code::Exists)),
        ("new", AUTOMATIC_ID_MIN + 99, Err(Code::Usage)),
    ] {
        assert_eq!(add_group(&mut records, name, Some(gid)), result);
    }
}

#[test]
fn a_key_never_creates_a_wider_key() {
    let mut records = with_users();
    add_key(&mut records, "ann", access_key("A", None)).unwrap();
    let widenings: [fn(&mut KeyScope); 6] = [
        |it| it.prefix = DfsPath::parse("/a").unwrap(),
        |it| it.prefix = DfsPath::parse("/a/bc").unwrap(),
        |it| it.actions = KeyActions::ALL,
        |it| it.admin = true,
        |it| it.expires = Some(WallTime(101)),
        |it| it.expires = None,
    ];
    for widen in widenings {
        let mut key = access_key("B", Some("A"));
        widen(&mut key.scope);
        assert_eq!(add_key(&mut records, "ann", key), Err(Code::Denied));
    }
    let same = access_key("B", Some("A"));
    assert_eq!(
        add_key(&mut records, "bob", same.clone()),
        Err(Code::Denied)
    );
    add_key(&mut records, "ann", same).unwrap();
}

#[test]
fn a_key_is_removed_with_its_parent_and_with_its_user_but_not_by_another_user() {
    let mut records = with_users();
    for (id, parent) in [("A", None), ("B", Some("A")), ("C", None), ("D", Some("B"))] {
        add_key(&mut records, "ann", access_key(id, parent)).unwrap();
    }
    let remove = |owner: &str| RootCommand::RemoveAccessKey {
        id: "A".into(),
        owner: Some(owner.into()),
    };
    records.apply_now(remove("bob")).unwrap();
    assert_eq!(key_ids(&records, "ann").len(), 4);
    let before = records.version();
    records.apply_now(remove("ann")).unwrap();
    assert_eq!(key_ids(&records, "ann"), ["C"]);
    assert!(records.version() > before);
    let late = add_key(&mut records, "ann", access_key("E", Some("A")));
    assert_eq!(late, Err(Code::Denied));

    (records.apply_now(RootCommand::RemoveUser("ann".into()))).unwrap();
    assert!(account(&records, "ann").extensions.is_empty());
    let late = add_key(&mut records, "ann", access_key("F", None));
    assert_eq!(late, Err(Code::NotFound));
}

#[test]
fn keys_are_unique_and_bounded_and_a_retry_gets_the_first_secret() {
    let mut records = with_users();
    for n in 0..USER_ACCESS_KEYS_MAX {
        add_key(&mut records, "ann", access_key(&n.to_string(), None)).unwrap();
    }
    let mut key = access_key("0", None);
    key.sealed_secret = Bytes::from_static(b"second attempt");
    assert_eq!(
        add_key(&mut records, "bob", key.clone()),
        Err(Code::Conflict)
    );
    assert_eq!(add_key(&mut records, "ann", key), Ok(access_key("0", None)));

    let mut key = access_key("next", None);
    assert_eq!(
        add_key(&mut records, "ann", key.clone()),
        Err(Code::Conflict)
    );
    key.created = WallTime(100);
    add_key(&mut records, "ann", key).unwrap();
    assert_eq!(key_ids(&records, "ann"), ["next"], "expired keys give way");

    let mut bob = user(&records, "bob").unwrap().unwrap();
    let filler = vec![access_key("many", None); ACCESS_KEYS_MAX - 1];
    bob.account.extensions.set(&dfs_proto::AccessKeys(filler));
    records.write(vec![(crate::records::user_key("bob"), encoded(&bob))]);
    let last = add_key(&mut records, "ann", access_key("last", None));
    assert_eq!(last, Err(Code::Conflict));
}

#[test]
fn a_removed_token_is_neither_listed_nor_accepted() {
    let mut records = Records::bootstrapped();
    for id in [1, 2] {
        records.apply_now(token(id, ann(false))).unwrap();
    }
    records.apply_now(RootCommand::RemoveToken(1)).unwrap();
    assert!(records.apply_now(spend(1, 1, None)).is_err());
    records.user_after(spend(2, 1, None));
    let listed = token_infos(&records, ShardTime(400)).unwrap();
    let listed = listed.iter().map(|it| (it.id, it.expires_in_ms, it.used));
    assert_eq!(listed.collect::<Vec<_>>(), [(2, 600, true)]);
    assert_eq!(token_infos(&records, ShardTime(1_000)).unwrap(), []);
}

#[test]
fn the_encoding_of_these_commands_and_fields_is_stable() {
    let mut records = with_users();
    let commands = vec![
        set_ann(|it| {
            it.groups = names(&["dev"]);
            it.add_groups = names(&["staff"]);
            it.remove_groups = names(&["bob"]);
            it.bytes_per_second = Some(300);
        }),
        RootCommand::AddGroup {
            name: "ops".into(),
            gid: Some(Gid(7)),
        },
        RootCommand::RemoveGroup(Gid(7)),
        RootCommand::RemoveToken(77),
        RootCommand::AddAccessKey {
            ca: CaGeneration::FIRST,
            user: "ann".into(),
            key: Box::new(access_key("A", None)),
        },
        RootCommand::RemoveAccessKey {
            id: "B".into(),
            owner: Some("ann".into()),
        },
    ];
    codec::golden::value("root-account-commands", &commands);
    for command in commands {
        records.apply_now(command).unwrap();
    }
    codec::golden::value("root-user-extensions", &account(&records, "ann").extensions);
}
