//! Tests `dfs mirror` between two clusters.

use crate::files::handle::{connect, connect_as};
use crate::files::rollback::{
    Before, S3_ETAG, add_ann, change_tree, dfs, path, put_tree, s3_etag, script, state_of,
};
use crate::support::cluster::{HEALTHY_WITHIN, KillOnDrop, free_address};
use crate::support::{CommandResult, Node, bytes, until};
use dfs_client::types::{Name, Precondition, ReadLevel, SnapshotOrigin};
use dfs_client::{AttrChanges, Code, HandleOptions, LockOptions, MirrorOptions, Op, OpIds};
use dfs_client::{Progress, TreeChange};
use serde_json::Value;
use std::process::{Command, Stdio};
use tokio::sync::Notify;

/// Starts two clusters. Each has the administrator's identity of the other as `other.dfs`.
fn two_sites() -> [Node; 2] {
    let sites = [(); 2].map(|()| Node::listening(&free_address()));
    for (site, other) in sites.iter().zip(sites.iter().rev()) {
        std::fs::copy(other.path("data/admin.dfs"), site.path("other.dfs")).unwrap();
        site.write("text", b"text");
    }
    sites
}

fn mirror(site: &Node, args: &str) -> CommandResult {
    dfs(site, &format!("--json mirror --to other.dfs {args}"))
}

/// Returns the names of the snapshots that mirrors have left, oldest first.
fn mirror_snapshots(site: &Node, dir: &str) -> Vec<String> {
    let listing = dfs(site, &format!("--json snapshot ls {dir}")).json();
    let all = listing["snapshots"].as_array().unwrap().iter();
    all.filter(|it| it["origin"] == "mirror")
        .map(|it| text(&it["name"]))
        .collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// Mirrors `/t` to `/m`, and stops for good when it is about to change `entry`.
async fn interrupt_at(source: &Node, target: &Node, entry: &str) {
    let (source, target) = tokio::join!(connect(source), connect(target));
    let [from, to] = ["/t", "/m"].map(path);
    let options = MirrorOptions::default();
    let reached = Notify::new();
    let stop = Before(entry, &|| reached.notify_one());
    tokio::select! {
        biased;
        () = reached.notified() => {}
        done = source.snapshots().mirror(&from, &target, &to, &options, &stop) => panic!("{done:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_resumes_and_never_overwrites_another_writer() {
    let [a, b] = two_sites();
    let (source, target) = tokio::join!(connect(&a), connect(&b));
    put_tree(&a, &source).await;
    interrupt_at(&a, &b, "deep/shard").await;
    let pending = mirror_snapshots(&a, "/t").remove(0);
    let first = text(&mirror(&a, "/t /m").json()["snapshot"]);
    assert_eq!(mirror_snapshots(&b, "/m"), [pending, first.clone()]);

    change_tree(&a);
    interrupt_at(&a, &b, "nothing/text").await;
    script(&b, "put text /m/nothing/work");
    assert!(
        mirror(&a, "/t /m")
            .fails(4)
            .contains("since the last run (at /m/nothing/work)")
    );
    script(&b, "rm /m/nothing/work");
    assert_eq!(mirror(&a, "/t /m").json()["base"], first);
    assert_eq!(state_of(&b, "/m"), state_of(&a, "/t"));

    // A change during a run must not become part of the base.
    script(&a, "put text /t/new");
    let before = mirror_snapshots(&b, "/m");
    let [from, to] = ["/t", "/m"].map(path);
    let options = MirrorOptions::default();
    let race = Before("new", &|| {
        script(&b, "xattr set /m/program user.tag foreign")
    });
    let raced = source
        .snapshots()
        .mirror(&from, &target, &to, &options, &race)
        .await;
    assert_eq!(raced.unwrap_err().code, Code::Conflict);
    assert_eq!(mirror_snapshots(&b, "/m"), before);
    mirror(&a, "/t /m").fails(4);

    script(&a, "put text /other/");
    assert!(mirror(&a, "/other /m").fails(4).contains("another mirror"));
    assert!(mirror(&a, "/other /m/deep").fails(4).contains("not empty"));
    dfs(&a, "mirror --to data/admin.dfs /t /t/inner").fails(2);
    let forced = mirror(&a, "--force /other /m").json();
    assert_eq!(state_of(&b, "/m"), state_of(&a, "/other"));
    script(
        &b,
        &format!("stat /m/.snap/{}/program", text(&forced["saved_as"])),
    );
}

#[test]
fn owners_are_matched_by_name_and_a_user_can_mirror() {
    let [a, b] = two_sites();
    add_ann(&a, 2_001);
    add_ann(&b, 2_002);
    script(
        &a,
        "put text /ann/d/; chown ann /ann/d/text; chmod 555 /ann /ann/d /ann/d/text",
    );
    mirror(&a, "/ann /all").ok();
    assert_eq!(dfs(&b, "--json stat /all/d/text").json()["owner"], "ann");

    let as_ann = format!(
        "--identity ann.dfs mirror --to {} /ann /ann/m",
        b.path("ann.dfs").display()
    );
    script(&a, &as_ann);
    script(
        &a,
        "append text /ann/d/text; chmod 700 /ann/d; put text /ann/new",
    );
    dfs(&a, &as_ann).fails(10);
    assert_eq!(dfs(&b, "cat /ann/m/d/text /ann/m/new").ok(), "texttext");
    assert_eq!(mirror_snapshots(&b, "/ann/m").len(), 2);
    assert!(dfs(&b, "ls /ann/m/.snap").ok().contains("-partial"));
    script(&a, "chmod 555 /ann/d; rm /ann/new");
    script(&a, &as_ann);
    assert_eq!(dfs(&b, "cat /ann/m/d/text").ok(), "texttext");
    assert_eq!(dfs(&b, "ls /ann/m").ok(), "d/\n");
    assert!(!dfs(&b, "ls /ann/m/.snap").ok().contains("-partial"));

    script(&a, "policy set / --keep-versions 77");
    script(
        &a,
        "user create bob --uid 2002; put text /bobs; chown bob /bobs",
    );
    assert!(
        mirror(&a, "/ /site")
            .fails(10)
            .contains("dfs user create bob")
    );
    dfs(&b, "stat /site/bobs").fails(3);

    // What one failed run has written, and the next cannot replace, is no foreign change.
    script(&a, "append text /ann/d/text; chown bob /ann/d/text");
    for _ in 0..2 {
        mirror(&a, "/ /site").fails(10);
        assert_eq!(mirror_snapshots(&a, "/").len(), 1);
    }
    script(&b, "user create bob");
    mirror(&a, "/ /site").ok();
    assert_eq!(mirror_snapshots(&a, "/").len(), 1);
    assert!(!dfs(&b, "policy get /site/ann").ok().contains("77"));
}

#[test]
fn a_continuous_mirror_survives_outages_and_a_second_mirror() {
    let mut sites = two_sites();
    script(&sites[0], "put text /t/");
    sites[1].kill();
    let line = "--timeout 2s mirror --to other.dfs --every 1s /t /m";
    let mut command = sites[0].command(&Vec::from_iter(line.split(' ')));
    let log = sites[0].path("mirror.txt");
    command
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&log).unwrap());
    let mut running = KillOnDrop(command.spawn().unwrap());
    let errors = || {
        std::fs::read_to_string(&log)
            .unwrap()
            .matches("dfs: ")
            .count()
    };
    until(HEALTHY_WITHIN, "the target is missed", || errors() > 0);
    sites[1].run();
    until(HEALTHY_WITHIN, "the first run", || {
        dfs(&sites[1], "stat /m/text").status == 0
    });
    mirror(&sites[0], "/t /m").ok();

    let before = errors();
    sites[0].kill();
    until(HEALTHY_WITHIN, "the source is missed", || errors() > before);
    sites[0].run();
    script(&sites[0], "put text /t/later");
    until(HEALTHY_WITHIN, "a later run", || {
        dfs(&sites[1], "stat /m/later").status == 0
    });
    Command::new("kill")
        .arg(running.0.id().to_string())
        .status()
        .unwrap();
    assert!(running.0.wait().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_gives_up_while_another_holds_its_target() {
    let node = Node::start();
    let client = connect(&node).await;
    script(&node, "mkdir -p /t/d /m");
    let name = path("/m/.dfs-mirror-lock");
    let options = LockOptions::default();
    let lock = client.locks().acquire(&name, &options).await.unwrap();
    let line = "mirror --to data/admin.dfs /t /m";
    assert!(dfs(&node, line).fails(7).contains("another mirror"));
    assert!(mirror_snapshots(&node, "/t").is_empty());
    lock.release().await.unwrap();
    script(&node, line);
    assert_eq!(dfs(&node, "ls /m").ok(), "d/\n");
}

mod slow {
    use super::*;

    /// Follows `docs/guide/operate/mirror.md`.
    #[tokio::test(flavor = "multi_thread")]
    async fn the_runbook_fails_over_and_back_and_sends_only_changes() {
        let [mut a, b] = two_sites();
        let client = connect(&a).await;
        put_tree(&a, &client).await;
        assert_eq!(mirror(&a, "--dry-run /t /m").json()["copied"], 11);
        dfs(&b, "stat /m").fails(3);
        let first = mirror(&a, "/t /m").json();
        assert_eq!(first["base"], Value::Null);
        assert_eq!(state_of(&b, "/m"), state_of(&a, "/t"));
        assert_eq!(
            s3_etag(&connect(&b).await, "/m/gone/object").await,
            Some(S3_ETAG)
        );
        assert_eq!(
            client
                .snapshots()
                .list(&path("/t"))
                .await
                .unwrap()
                .copies
                .len(),
            1
        );

        // Of a file that was renamed and edited, only one verification group is new.
        change_tree(&a);
        let mut file = client
            .files()
            .open(&path("/t/a-large"), &HandleOptions::default())
            .await
            .unwrap();
        file.write_at(600_000, b"edit").await.unwrap();
        file.commit().await.unwrap();
        let second = mirror(&a, "/t /m").json();
        assert_eq!(second["base"], first["snapshot"]);
        assert!(second["sent_bytes"].as_u64().unwrap() < 70_000, "{second}");
        let mirrored = state_of(&a, "/t");
        assert_eq!(state_of(&b, "/m"), mirrored);
        assert!(dfs(&b, "policy get /m/empty").ok().contains("77"));

        // Site A fails in the middle of a run.
        script(&a, "rm /t/program; put text /t/late/");
        interrupt_at(&a, &b, "late").await;
        a.kill();
        let newest = mirror_snapshots(&b, "/m").pop().unwrap();
        script(&b, &format!("snapshot rollback /m {newest}"));
        assert_eq!(state_of(&b, "/m"), mirrored);
        script(&b, "append text /m/a-large; put text /m/work");

        a.run();
        mirror(&a, "/t /m").fails(4);
        mirror(&b, "--keep 1 /m /t").fails(4);
        let back = mirror(&b, "--force --keep 1 /m /t").json();
        assert_eq!(back["base"], newest);
        assert!(back["sent_bytes"].as_u64().unwrap() < 70_000, "{back}");
        script(
            &a,
            &format!("stat /t/.snap/{}/late/text", text(&back["saved_as"])),
        );
        script(&b, "append text /m/work");
        assert_eq!(mirror(&b, "--keep 1 /m /t").json()["copied"], 1);
        assert_eq!(state_of(&a, "/t"), state_of(&b, "/m"));

        script(&a, "put text /t/again");
        let last = mirror(&a, "/t /m").json();
        assert_eq!(last["copied"], 1);
        assert_eq!(mirror_snapshots(&a, "/t"), [text(&last["snapshot"])]);
        assert_eq!(
            mirror_snapshots(&b, "/m"),
            [text(&last["base"]), text(&last["snapshot"])]
        );
    }
}

#[test]
fn an_owner_whose_number_is_the_users_by_chance_keeps_no_set_id_bit() {
    let [a, b] = two_sites();
    add_ann(&a, 2_001);
    add_ann(&b, 2_002);
    script(
        &a,
        "user create bob --uid 2002; put text /ann/; chown bob:ann /ann/text; chmod 4755 /ann/text",
    );
    let to = b.path("ann.dfs");
    script(
        &a,
        &format!(
            "--identity ann.dfs mirror --to {} /ann /ann/m",
            to.display()
        ),
    );
    assert_eq!(dfs(&b, "--json stat /ann/m/text").json()["mode"], "0755");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_base_that_the_owner_has_forged_hides_no_change() {
    let [a, b] = two_sites();
    add_ann(&a, 2_001);
    add_ann(&b, 2_001);
    script(&a, "put text /ann/");
    let older = text(&mirror(&a, "/ann /m").json()["snapshot"]);
    let base = text(&mirror(&a, "/ann /m").json()["snapshot"]);
    script(&a, "put text /ann/new");

    // Only the target still has the older name.
    let ann = connect_as(&a, "ann.dfs").await;
    let dir = path("/ann");
    let name = Name::parse(&older).unwrap();
    let snapshots = ann.snapshots();
    let forged = snapshots.create(&dir, Some(&name), SnapshotOrigin::Mirror, &OpIds::Automatic);
    forged.await.unwrap();

    assert_eq!(mirror(&a, "/ann /m").json()["base"], base);
    assert_eq!(dfs(&b, "cat /m/new").ok(), "text");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subdirectory_of_a_directory_that_is_swapped_during_a_run_gets_nothing() {
    let [a, b] = two_sites();
    script(&a, "mkdir -p /t/d/sub; chmod 700 /t/d");
    mirror(&a, "/t /m").ok();
    // These put `d/sub` in a later batch than `d`, so it is looked up after the swap.
    for number in 0..1_100 {
        a.write(&format!("many/{number}"), b"");
    }
    script(&a, "put -r many /t/d/many; put text /t/d/sub/");
    let (source, target) = tokio::join!(connect(&a), connect(&b));
    let [from, to] = ["/t", "/m"].map(path);
    let options = MirrorOptions::default();
    let swap = || script(&b, "mv /m/d /m/aside; mkdir -p /m/d/sub");
    let race = Before("d/many", &swap);
    let raced = source
        .snapshots()
        .mirror(&from, &target, &to, &options, &race);
    assert_eq!(raced.await.unwrap_err().code, Code::Conflict);
    assert_eq!(dfs(&b, "ls /m/d/sub").ok(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_directory_that_is_swapped_in_during_a_run_keeps_its_owner_and_mode() {
    let [a, b] = two_sites();
    add_ann(&a, 2_001);
    add_ann(&b, 2_001);
    script(
        &a,
        "mkdir -p /t/old /t/one /t/two; put text /t/one/; put text /t/two/;
        chmod 700 /t/one; chmod 700 /t/two; chown ann /t/old",
    );
    mirror(&a, "/t /m").ok();
    // These put `new` and `old` in a later batch, so they are looked up after the swap.
    for number in 0..1_100 {
        a.write(&format!("many/{number}"), b"");
    }
    script(
        &a,
        "put -r many /t/many; mkdir /t/new; chown ann /t/new; put text /t/old/new",
    );
    let stat = |at: &str| dfs(&b, &format!("--json stat {at}")).json();
    let private = stat("/m/one");
    let (source, target) = tokio::join!(connect(&a), connect(&b));
    let [from, to] = ["/t", "/m"].map(path);
    let options = MirrorOptions::default();
    let swap = || script(&b, "mv /m/old /m/aside; mv /m/one /m/old; mv /m/two /m/new");
    let race = Before("many", &swap);
    let raced = source
        .snapshots()
        .mirror(&from, &target, &to, &options, &race);
    assert_eq!(raced.await.unwrap_err().code, Code::Conflict);
    for at in ["/m/old", "/m/new"] {
        assert_eq!(stat(at)["mode"], private["mode"], "{at}");
        dfs(&b, &format!("--identity ann.dfs cat {at}/text")).fails(5);
        assert_eq!(dfs(&b, &format!("ls {at}")).ok(), "text\n");
    }
}

/// Puts an empty directory in the place of `/m/z`, from the start of a run until it changes `z`.
struct HideWhileListed<'a>(&'a Node);

impl Progress for HideWhileListed<'_> {
    fn planned(&self, _: TreeChange, entry: &str) {
        match entry {
            "." => script(self.0, "mv /m/z /m/aside; mkdir /m/z"),
            "z" => script(self.0, "rmdir /m/z; mv /m/aside /m/z"),
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_directory_that_is_away_while_a_full_run_lists_it_stays_private() {
    let [a, b] = two_sites();
    add_ann(&a, 2_001);
    add_ann(&b, 2_001);
    // These put `z` in the third batch, which is listed only after the first has been planned.
    for number in 0..2_100 {
        a.write(&format!("many/{number}"), b"");
    }
    script(
        &a,
        "put -r many /t; mkdir /t/z; chown ann /t/z; chmod 751 /t",
    );
    script(
        &b,
        "mkdir -p /m/z; put text /m/z/; chmod 700 /m/z; chmod 755 /m",
    );
    let (source, target) = tokio::join!(connect(&a), connect(&b));
    let [from, to] = ["/t", "/m"].map(path);
    let options = MirrorOptions {
        force: true,
        ..MirrorOptions::default()
    };
    let race = HideWhileListed(&b);
    let raced = source
        .snapshots()
        .mirror(&from, &target, &to, &options, &race);
    assert!(!raced.await.is_ok_and(|report| report.snapshot.is_some()));
    assert_eq!(dfs(&b, "ls /m/z").ok(), "text\n");
    dfs(&b, "--identity ann.dfs cat /m/z/text").fails(5);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_of_the_same_size_and_time_is_a_change_of_the_target() {
    let [a, b] = two_sites();
    add_ann(&a, 2_001);
    add_ann(&b, 2_001);
    // An edited file has no hash, so the replacement need not even claim one.
    a.write("large", &bytes(1, 400_000));
    script(
        &a,
        "put large /ann/f; append text /ann/f; chown ann:ann /ann/f",
    );
    mirror(&a, "/ann /m").ok();

    let ann = connect_as(&b, "ann.dfs").await;
    let copy = ann
        .fs()
        .stat(&path("/m/f"), ReadLevel::Linearizable)
        .await
        .unwrap();
    b.write("large", &bytes(2, 400_004));
    script(&b, "--identity ann.dfs put --overwrite large /m/f");
    let set_time = Op::SetAttrs {
        path: path("/m/f"),
        precondition: Precondition::Any,
        attrs: AttrChanges {
            mtime: copy.attrs().map(|it| it.mtime),
            ..AttrChanges::default()
        },
        posix: None,
    };
    ann.fs().change(set_time, &OpIds::Automatic).await.unwrap();

    let source = connect(&a).await;
    let target = connect(&b).await;
    let [from, to] = ["/ann", "/m"].map(path);
    let options = MirrorOptions::default();
    let run = source
        .snapshots()
        .mirror(&from, &target, &to, &options, &dfs_client::NoProgress);
    assert_eq!(run.await.unwrap_err().code, Code::Conflict);
    mirror(&a, "--overwrite /ann /m").ok();
    assert_eq!(state_of(&a, "/ann"), state_of(&b, "/m"));
}
