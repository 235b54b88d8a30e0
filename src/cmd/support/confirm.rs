//! The `--yes` and `--dry-run` flags of the verbs that destroy or move much.

use crate::output::error::{Outcome, print_note};
use crate::output::impact::render_impact;
use crate::output::text::Escaped;
use crate::support::context::Context;
use dfs_core::error::Error;
use dfs_json::admin::DryRunJson;
use dfs_proto::Impact;
use std::io::{IsTerminal, Write};

#[derive(clap::Args)]
pub struct ConfirmFlags {
    /// Do not ask for confirmation on a terminal
    #[arg(short, long)]
    yes: bool,
    /// Show what would be done, and change nothing
    #[arg(short = 'n', long)]
    pub dry_run: bool,
}

impl ConfirmFlags {
    /// Returns whether the action will be shown, in a dry run or a question. If not, the caller need
    /// not find out what it is.
    pub fn shows_action(&self) -> bool {
        let is_terminal = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
        self.dry_run || (!self.yes && is_terminal)
    }

    /// Returns whether to go on with `action`, such as "remove user ann". A dry run prints the
    /// action instead. A script is never asked.
    ///
    /// # Errors
    /// `failed` if the operator declines.
    pub async fn allow(&self, cx: &Context, action: &str) -> Outcome<bool> {
        self.allow_with(cx, action, None).await
    }

    /// Like [`allow`](Self::allow), and also shows what the action moves and puts at risk.
    pub async fn allow_with(
        &self,
        cx: &Context,
        action: &str,
        impact: Option<&Impact>,
    ) -> Outcome<bool> {
        let details = impact.map(|it| render_impact(it, "moves"));
        let details = details.unwrap_or_default();
        if self.dry_run {
            let action_text = Escaped::always(action);
            if cx.json() {
                cx.out.json(&DryRunJson::new(action, impact))?
            } else {
                (cx.out).write(|out| write!(out, "dry run: would {action_text}\n{details}"))?
            }
            return Ok(false);
        }
        if self.shows_action() {
            // If standard error is closed, the question is not seen either.
            let _ = std::io::stderr().write_all(details.as_bytes());
            ask(cx, &format!("type `yes` to {action}:")).await?;
        }
        Ok(true)
    }
}

/// Shows a question, and waits for the operator to type `yes`.
///
/// # Errors
/// `failed` for any other answer.
pub async fn ask(cx: &Context, question: &str) -> Outcome {
    print_note(question);
    let read = || std::io::stdin().lines().next()?.ok();
    let answer: Option<String> = cx.env.run_blocking(read).await;
    match answer.as_deref().map(str::trim) {
        Some("yes") => Ok(()),
        _ => Err(Error::failed("not confirmed; nothing was changed").into()),
    }
}
