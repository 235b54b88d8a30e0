//! The pages of the source's listing. It fetches one page ahead, and fails if the server repeats
//! itself.

use crate::source::Source;
use crate::xml::{Listed, Page, invalid_response};
use dfs_client::Result;
use futures::future::RemoteHandle;
use std::sync::Arc;

/// Consecutive pages without keys. A server returns those while it skips delete markers.
const EMPTY_PAGES_MAX: usize = 10_000;

pub(crate) struct Listing {
    source: Arc<Source>,
    /// `None` after the last page.
    next: Option<RemoteHandle<Result<Page>>>,
    pages: u64,
    /// The last key of page 1, 2, 4, 8 and so on, which finds any cycle (Brent's algorithm). The order
    /// of keys cannot, because not all servers list in byte order.
    earlier_key: Option<String>,
}

impl Listing {
    pub(crate) fn start(source: &Arc<Source>) -> Listing {
        Listing {
            source: source.clone(),
            next: Some(fetch(source, None)),
            pages: 0,
            earlier_key: None,
        }
    }

    /// Returns the next page that has keys; `None` at the end.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Vec<Listed>>> {
        for _ in 0..EMPTY_PAGES_MAX {
            let Some(next) = self.next.take() else {
                return Ok(None);
            };
            let page = next.await?;
            self.next = page.next.map(|token| fetch(&self.source, Some(token)));
            let Some(last) = page.objects.last() else {
                continue;
            };
            if self.earlier_key.as_ref() == Some(&last.key) {
                break;
            }
            self.pages += 1;
            if self.pages.is_power_of_two() {
                self.earlier_key = Some(last.key.clone());
            }
            return Ok(Some(page.objects));
        }
        Err(invalid_response("the listing does not advance").at(self.source.url("")))
    }
}

fn fetch(source: &Arc<Source>, token: Option<String>) -> RemoteHandle<Result<Page>> {
    let own = source.clone();
    source.start(Box::pin(async move { own.page(token.as_deref()).await }))
}
