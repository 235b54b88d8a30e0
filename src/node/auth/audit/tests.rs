//! Tests of the audit log on a simulated disk.

use crate::auth::audit::event::{Action, Actor, Event};
use crate::auth::audit::file::{self, FILE_BYTES_MAX};
use crate::auth::audit::log::{AuditLog, AuditWorker};
use crate::auth::audit::versioning::of_erasure;
use dfs_core::error::{Code, Error};
use dfs_env::OpenMode;
use dfs_env::sim::{self, Fault, OpKind, SimDisk};
use dfs_env::worker::Runner;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

fn start() -> (Arc<AuditLog>, SimDisk) {
    let (env, host) = sim::env(1);
    let log = AuditLog::new(env.clone(), Path::new("/data"));
    Runner::default().spawn::<AuditWorker>(&*env.spawn, &log);
    (log, host.disk)
}

fn event(user: &str, is_denied: bool) -> Event {
    let actor = Actor {
        key: None,
        user: Some(user.into()),
        admin: user == "admin",
        ..Actor::default()
    };
    let error = is_denied.then(|| Error::new(Code::Denied, "no"));
    Event::new(actor, Action::new("key create"), error.as_ref())
}

fn lines(disk: &SimDisk, name: &str) -> Vec<Value> {
    let bytes = disk.contents(&Path::new("/data/audit").join(name));
    let text = String::from_utf8(bytes.unwrap_or_default().to_vec()).unwrap();
    let parse = |line| serde_json::from_str(line).unwrap();
    text.lines().map(parse).collect()
}

#[tokio::test(start_paused = true)]
async fn a_flood_is_counted_and_hides_neither_acts_nor_other_users() {
    let (log, disk) = start();
    for _ in 0..5_000 {
        log.record(&event("eve", true));
    }
    log.record(&event("eve", false));
    log.record(&event("bob", true));
    for _ in 0..300 {
        log.record(&event("admin", false));
    }
    sleep(SECOND).await;
    assert_eq!(lines(&disk, "admin.log").len(), 300);
    let access = lines(&disk, "access.log");
    assert_eq!(access.len(), 102);
    assert_eq!(
        [&access[100]["outcome"], &access[101]["user"]],
        ["ok", "bob"]
    );

    sleep(60 * SECOND).await;
    log.record(&event("eve", true));
    sleep(SECOND).await;
    let access = lines(&disk.crash(), "access.log");
    let summary = ["action", "user", "count"].map(|field| &access[102][field]);
    assert_eq!(json!(summary), json!(["suppressed", "eve", 4_900]));
    assert_eq!(access[103]["outcome"], "denied");
}

#[tokio::test(start_paused = true)]
async fn many_users_fill_only_their_own_queue_and_the_loss_is_counted() {
    let (log, disk) = start();
    for user in 0..20_000 {
        log.record(&event(&format!("user{user}"), true));
    }
    log.record(&event("admin", false));
    log.close().await.unwrap();
    assert_eq!(lines(&disk, "admin.log")[0]["outcome"], "ok");
    let mut access = lines(&disk, "access.log");
    let lost = access.pop().unwrap();
    assert_eq!(lost["action"], "lost");
    assert_eq!(lost["count"], 20_000 - access.len());
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_is_reported_once_the_disk_works_again() {
    let (log, disk) = start();
    disk.add_fault(Fault::once(OpKind::Write, "admin.log"));
    log.record(&event("admin", false));
    sleep(30 * SECOND).await;
    // The failed write may have left a part of its line.
    let text = disk.contents(Path::new("/data/audit/admin.log")).unwrap();
    let last = std::str::from_utf8(&text).unwrap().lines().last().unwrap();
    let last: Value = serde_json::from_str(last).unwrap();
    assert_eq!(json!([last["action"], last["count"]]), json!(["lost", 1]));
}

#[tokio::test(start_paused = true)]
async fn files_are_rotated_and_a_torn_line_does_not_spoil_the_next() {
    let (env, host) = sim::env(1);
    let dir = Path::new("/audit");
    let path = Path::new("/audit/a");
    let append = async |text| file::append(&*env.disk, dir, "a", text).await.unwrap();
    let contents = |name| host.disk.contents(&dir.join(name)).unwrap();
    append("torn".to_owned()).await;
    append("next\n".to_owned()).await;
    assert_eq!(contents("a"), "torn\nnext\n");
    for number in 0..7 {
        let full = env.disk.open(path, OpenMode::Write).await;
        full.unwrap().set_len(FILE_BYTES_MAX).await.unwrap();
        append(format!("{number}\n")).await;
    }
    assert_eq!(host.disk.files().len(), 5);
    assert_eq!(contents("a"), "6\n");
    assert!(contents("a.1").starts_with(b"5\n") && contents("a.4").starts_with(b"2\n"));
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_erasures_does_not_hide_a_bypass() {
    let (log, disk) = start();
    for nth in 0..=200 {
        log.record(&Event {
            action: of_erasure(None, nth == 200),
            ..event("eve", false)
        });
    }
    sleep(SECOND).await;
    assert_eq!(
        lines(&disk, "access.log")[100]["args"]["bypass_governance"],
        true
    );
}
