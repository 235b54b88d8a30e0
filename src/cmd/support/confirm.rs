//! The `--yes` and `--dry-run` flags of the administrative verbs that cannot be undone.

use crate::output::error::{Outcome, print_note};
use crate::support::context::Context;
use dfs_core::error::Error;
use serde::Serialize;
use std::io::IsTerminal;

#[derive(clap::Args)]
pub struct ConfirmFlags {
    /// Do not ask for confirmation on a terminal
    #[arg(short, long)]
    yes: bool,
    /// Show what would be done, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

#[derive(Serialize)]
struct DryRunJson<'a> {
    dry_run: bool,
    would: &'a str,
}

impl ConfirmFlags {
    /// Returns whether to go on with `action`, such as "remove user ann". A dry run prints the
    /// action instead. A script is never asked.
    ///
    /// # Errors
    /// `failed` if the operator declines.
    pub async fn allow(&self, cx: &Context, action: &str) -> Outcome<bool> {
        if self.dry_run {
            match cx.json() {
                true => cx.out.json(&DryRunJson {
                    dry_run: true,
                    would: action,
                })?,
                false => cx.out.line(format_args!("dry run: would {action}"))?,
            }
            return Ok(false);
        }
        if !self.yes && std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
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
