//! Tests of the audit log on a simulated disk.

use crate::auth::audit::event::{Action, Actor, Event, Payer};
use crate::auth::audit::file::{self, FILE_BYTES_MAX};
use crate::auth::audit::log::{AuditLog, AuditWorker};
use crate::auth::audit::versioning::of_erasure;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, Uid};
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
    Event::new(
        actor,
        Action::act("key create", Value::Null),
        error.as_ref(),
    )
}

/// Takes an event through the steps of a request.
fn submit(log: &Arc<AuditLog>, uid: u32, event: &Event) -> Result<()> {
    let payer = Payer {
        uid: Uid(uid),
        is_admin: event.actor.admin,
    };
    log.reserve(payer, std::slice::from_ref(&event.action))?
        .record(event);
    Ok(())
}

/// Repeats an event until it is rejected. Returns how often it was admitted, and the error.
fn flood(log: &Arc<AuditLog>, uid: u32, event: &Event) -> (usize, Error) {
    let rejection = |count| Some((count, submit(log, uid, event).err()?));
    (0..10_000).find_map(rejection).unwrap()
}

/// Returns a change of permissions with a line of 4 KB.
fn chmod(user: &str) -> Event {
    let path = DfsPath::parse(&format!("/{:0250}", 0).repeat(16)).unwrap();
    let mut action = Action::new("attributes set").at(&path);
    action.changes_permissions = true;
    Event {
        action,
        ..event(user, false)
    }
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
        submit(&log, 0, &event("admin", false)).unwrap();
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
    submit(&log, 0, &event("admin", false)).unwrap();
    log.close().await.unwrap();
    assert_eq!(lines(&disk, "admin.log")[0]["outcome"], "ok");
    let mut access = lines(&disk, "access.log");
    let lost = access.pop().unwrap();
    assert_eq!(lost["action"], "lost");
    assert_eq!(lost["count"], 20_000 - access.len());
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_changes_slows_only_its_user_and_loses_nothing() {
    let (log, disk) = start();
    let (admitted, error) = flood(&log, 1, &chmod("eve"));
    assert!(error.is(Reason::RateLimited), "{error}");
    submit(&log, 2, &chmod("bob")).unwrap();
    submit(&log, 0, &chmod("admin")).unwrap();
    sleep(SECOND).await;
    assert_eq!(lines(&disk, "permissions.log").len(), admitted + 1);
    assert_eq!(lines(&disk, "admin-permissions.log").len(), 1);
    assert_eq!(flood(&log, 1, &chmod("eve")).0, admitted);
}

#[tokio::test(start_paused = true)]
async fn a_user_cannot_rotate_acts_away_quickly() {
    let (log, _disk) = start();
    let mut act = event("eve", false);
    act.action.path = chmod("eve").action.path;
    flood(&log, 1, &act);
    sleep(SECOND).await;
    assert!((1..10).contains(&flood(&log, 1, &act).0));
    submit(&log, 2, &act).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_failed_disk_stops_changes_and_their_lines_are_written_once_it_works() {
    let (env, host) = sim::env(1);
    let log = AuditLog::new(env, Path::new("/data"));
    let (admitted, _) = flood(&log, 1, &chmod("eve"));
    host.disk
        .add_fault(Fault::once(OpKind::Write, "permissions.log"));
    log.write(Duration::ZERO).await.unwrap_err();
    assert_eq!(
        submit(&log, 1, &chmod("eve")).unwrap_err().code,
        Code::Unavailable
    );
    submit(&log, 2, &chmod("bob")).unwrap();
    log.close().await.unwrap();
    assert_eq!(lines(&host.disk, "permissions.log").len(), admitted + 1);
    submit(&log, 1, &chmod("eve")).unwrap();
}

#[tokio::test(start_paused = true)]
async fn files_are_rotated_and_a_torn_line_does_not_spoil_the_next() {
    let (env, host) = sim::env(1);
    let dir = Path::new("/audit");
    let path = Path::new("/audit/a");
    let append = async |text: String| {
        file::append(&*env.disk, dir, "a", text.into())
            .await
            .unwrap()
    };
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
    for nth in 0..450 {
        let erasure = Event {
            action: of_erasure(None, nth >= 200),
            ..event("eve", false)
        };
        submit(&log, 1, &erasure).unwrap();
    }
    sleep(SECOND).await;
    let access = lines(&disk, "access.log");
    let bypasses = access
        .iter()
        .filter(|it| it["args"]["bypass_governance"] == true);
    assert_eq!((bypasses.count(), access.len()), (250, 350));
}
