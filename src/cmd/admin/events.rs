//! `dfs events`: prints the cluster's event log, and follows it.

use crate::output::error::{Outcome, print_note};
use crate::output::text::Escaped;
use crate::support::context::Context;
use dfs_client::{Client, admin};
use dfs_core::config::units::parse_duration;
use dfs_core::error::{Code, Result};
use dfs_json::{ClusterEventsJson, Time};
use dfs_proto::{ClusterEvent, EVENT_PAGE_MAX, EventPage, EventQuery};
use std::collections::VecDeque;
use std::time::Duration;

const LIMIT_DEFAULT: u32 = 50;
/// Pause between two requests of `--follow`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const EXAMPLES: &str = "\
# What happened last night?
dfs events --since 12h

# Print each new event as a line of JSON
dfs events --follow --limit 0 --json";

/// Show the changes of the cluster's health, leaders and members
///
/// Prints one line per event, oldest first: its time in UTC, severity, code and message. The cluster
/// keeps the newest 10,000. Without a quorum, this shows what one node knows, and says so.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Keep printing new events until interrupted; with --json, one document per line
    #[arg(short, long)]
    follow: bool,
    /// Show the newest N events (default: 50, or all with --since)
    #[arg(long, value_name = "N")]
    limit: Option<u32>,
    /// Show only the events of the last DUR, such as 2h
    #[arg(long, value_name = "DUR", value_parser = parse_duration)]
    since: Option<Duration>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let default = args.since.map_or(LIMIT_DEFAULT, |_| u32::MAX);
    let mut page = fetch(&client, None, args.limit.unwrap_or(default)).await?;
    let mut printed = Printed::default();
    printed.remove_repeats(&mut page);
    if let Some(since) = args.since {
        let since = i64::try_from(since.as_millis()).unwrap_or(i64::MAX);
        let oldest = cx.env.clock.wall().0.saturating_sub(since);
        page.stored.retain(|(_, event)| event.time.0 >= oldest);
        page.pending.retain(|event| event.time.0 >= oldest);
    }
    if cx.json() && !args.follow {
        return cx.out.json(&ClusterEventsJson::new(&page));
    }
    let mut note = None;
    loop {
        if let Some(text) = page.note.as_ref().filter(|_| note.is_none())
            && !cx.quiet()
            && !cx.json()
        {
            print_note(text);
        }
        print(cx, &page)?;
        if !args.follow {
            return Ok(());
        }
        cx.out.flush()?;
        tokio::time::sleep(POLL_INTERVAL).await;
        note = page.note.take();
        page = match fetch(&client, Some(page.next), EVENT_PAGE_MAX).await {
            // The nodes may come back, and their events are the ones to wait for.
            Err(error) if error.code == Code::Unavailable => EventPage {
                next: page.next,
                note: Some(error.message),
                ..EventPage::default()
            },
            result => result?,
        };
        printed.remove_repeats(&mut page);
    }
}

/// Returns the events from the start of a query to the end of the log.
async fn fetch(client: &Client, after: Option<u64>, limit: u32) -> Result<EventPage> {
    let request = admin::Events(EventQuery { after, limit });
    let mut all = client.admin().call(request).await?;
    while all.has_more {
        let after = Some(all.next);
        let limit = EVENT_PAGE_MAX;
        let request = admin::Events(EventQuery { after, limit });
        let mut page = client.admin().call(request).await?;
        all.stored.append(&mut page.stored);
        all = EventPage {
            stored: all.stored,
            ..page
        };
    }
    Ok(all)
}

fn print(cx: &Context, page: &EventPage) -> Outcome {
    for event in ClusterEventsJson::new(page).events {
        if cx.json() {
            cx.out.json(&event)?;
            continue;
        }
        let time = Time::human(event.time);
        let severity = event.severity;
        let code = event.code;
        let message = Escaped::always(event.message);
        (cx.out).line(format_args!("{time}  {severity:<8}  {code:<24}  {message}"))?;
    }
    Ok(())
}

/// The newest events that were printed before they were stored. They arrive again until they are,
/// and then once more with an id.
#[derive(Default)]
struct Printed(VecDeque<ClusterEvent>);

impl Printed {
    fn remove_repeats(&mut self, page: &mut EventPage) {
        page.stored.retain(|(_, event)| !self.0.contains(event));
        page.pending.retain(|event| !self.0.contains(event));
        self.0.extend(page.pending.iter().cloned());
        let excess = self.0.len().saturating_sub(EVENT_PAGE_MAX as usize);
        self.0.drain(..excess);
    }
}
