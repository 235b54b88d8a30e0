//! `dfs ca`: shows and rotates the cluster's certificate authority. `operator` follows a rotation.

mod operator;

use crate::accounts::ca::operator::{Operator, describe_pending};
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use dfs_client::admin;
use dfs_core::error::{Code, Error};
use dfs_core::types::CaGeneration;
use dfs_json::Time;
use dfs_json::admin::CaJson;
use dfs_proto::ca::{CLIENT_POLL_INTERVAL, CaRequest, CaStatus, Step};
use std::time::Duration;

/// How long running clients get for their renewal before the old CA is retired: three attempts.
const RENEWAL_TIME: Duration = CLIENT_POLL_INTERVAL.saturating_mul(3);

const GET_EXAMPLES: &str = "\
# Show the CAs, and the nodes and users that a rotation waits for
dfs ca get";

const ROTATE_EXAMPLES: &str = "\
# Give all nodes certificates from a new CA
dfs ca rotate

# Retire the old CA once the users have renewed theirs
dfs ca rotate --finish

# A node's disk was stolen: also revoke all access keys, and renew no user
dfs ca rotate --compromised";

/// Show or rotate the cluster's certificate authority (CA)
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Show the trusted CAs and the progress of a rotation
    #[command(after_help = GET_EXAMPLES, alias = "show")]
    Get,
    Rotate(Rotate),
}

/// Replace the CA and the cluster's keys, without downtime
///
/// Starts or resumes a rotation, and returns when all nodes have new certificates. Users get theirs
/// with their next command. The old CA stays trusted until --finish. All nodes must be running; if
/// one does not respond within --timeout, the exit status is 6, and the rotation continues when the
/// node is started or removed.
#[derive(clap::Args)]
#[command(after_help = ROTATE_EXAMPLES)]
struct Rotate {
    /// The old keys are in the wrong hands: revoke all access keys and tokens now, and renew no
    /// identity but yours
    #[arg(long, conflicts_with = "finish")]
    compromised: bool,
    /// Retire the old CA, and revoke all tokens and join secrets
    #[arg(long)]
    finish: bool,
    #[command(flatten)]
    confirm: ConfirmFlags,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let Verb::Rotate(args) = args.verb else {
        let client = cx.connect().await?;
        return show(&client.admin().call(admin::Ca(CaRequest::Show)).await?, cx);
    };
    let operator = Operator::connect(cx).await?;
    let status = operator.send(CaRequest::Show).await?;
    if args.finish {
        return finish(operator, status, &args.confirm, cx).await;
    }
    rotate(operator, status, &args, cx).await
}

async fn rotate(
    mut operator: Operator<'_>,
    status: CaStatus,
    args: &Rotate,
    cx: &Context,
) -> Outcome {
    let reports_compromise = args.compromised && !status.is_compromised;
    let action = match status.step {
        _ if reports_compromise => {
            "replace the CA, revoke all access keys and tokens, and make all other users log in again"
        }
        None => "replace the CA and the certificates of all nodes",
        Some(Step::Retire) => {
            let error = Error::new(Code::Conflict, "the previous CA is still being retired");
            return Err(error.hint("run `dfs ca rotate --finish` first").into());
        }
        Some(_) => "resume the rotation of the CA",
    };
    if !args.confirm.allow(cx, action).await? {
        return Ok(());
    }
    if reports_compromise {
        let operator_key = operator.reserve_key()?;
        operator
            .send(CaRequest::RotateCompromised { operator_key })
            .await?;
        cx.advise("all access keys, tokens and join secrets are revoked")?;
        cx.advise(
            "what they have shared stays: check `dfs access --public /`, and bucket policies",
        )?;
    } else if status.step.is_none() {
        operator.send(CaRequest::Rotate).await?;
    }
    let status = operator.wait_while(|step| step < Step::Ready).await?;
    show(&status, cx)
}

async fn finish(
    mut operator: Operator<'_>,
    status: CaStatus,
    confirm: &ConfirmFlags,
    cx: &Context,
) -> Outcome {
    let conflict = |why: &str| {
        Err(Error::new(Code::Conflict, why)
            .hint("run `dfs ca rotate` until it succeeds; `dfs ca get` names what it waits for")
            .into())
    };
    match status.step {
        Some(Step::Ready | Step::Retire) => {}
        Some(_) => return conflict("not all nodes have a certificate from the new CA yet"),
        None if status.issued == CaGeneration::FIRST => {
            return conflict("no CA rotation is running");
        }
        None => return show(&status, cx),
    }
    let mut action = "retire the old CA, and revoke all tokens and join secrets".to_owned();
    if !status.pending_users.is_empty() {
        let users = status.pending_users.join(", ");
        action = format!("{action} (these users then need a token: {users})");
    }
    if !confirm.allow(cx, &action).await? {
        return Ok(());
    }
    let left = RENEWAL_TIME.saturating_sub(Duration::from_millis(status.step_ms));
    if status.step == Some(Step::Ready) && !status.is_compromised && !left.is_zero() {
        cx.advise("waiting a few seconds for running clients to renew their certificates")?;
        tokio::time::sleep(left).await;
    }
    operator.wait_while(|_| false).await?;
    let exposed_to = operator.send(CaRequest::Finish).await?.exposed_to;
    let status = operator.wait_while(|step| step == Step::Retire).await?;
    if status.step.is_some() {
        return conflict(
            "the old CA is retired, but the rotation has started again with another CA",
        );
    }
    cx.advise("all tokens and join secrets are revoked; do not register an old secret again")?;
    for node in exposed_to {
        cx.advise(format_args!(
            "the removed node {node} may have the new keys; rotate again"
        ))?;
    }
    show(&status, cx)
}

fn show(status: &CaStatus, cx: &Context) -> Outcome {
    let document = CaJson::new(status);
    if cx.json() {
        return cx.out.json(&document);
    }
    let cause = if status.is_compromised {
        " (after a compromise)"
    } else {
        ""
    };
    cx.out
        .line(format_args!("phase: {}{cause}", document.phase))?;
    let mut table = Table::new(&["FINGERPRINT", "EXPIRES", "SIGNS"]);
    for ca in &status.authorities {
        let signs = if ca.signs { "yes" } else { "no" };
        table.row(vec![
            ca.fingerprint.clone(),
            Time::human(ca.expires).to_string(),
            signs.into(),
        ]);
    }
    cx.out.text(table)?;
    if !status.pending_nodes.is_empty() {
        cx.out
            .line(format_args!("waiting for {}", describe_pending(status)))?;
    }
    if !status.pending_users.is_empty() {
        let can_renew = !status.is_compromised && status.step.is_some_and(|it| it < Step::Retire);
        let what = if can_renew {
            "users who must run a command before --finish"
        } else {
            "users who need a token from `dfs token create --user NAME`"
        };
        cx.out
            .line(format_args!("{what}: {}", status.pending_users.join(", ")))?;
    }
    if status.step == Some(Step::Ready) {
        cx.advise(
            "all nodes have new certificates; retire the old CA with `dfs ca rotate --finish`",
        )?;
    }
    Ok(())
}
