//! One HTTP connection: which of its requests is answered next, and whether a task must make the page.
//!
//! Requests are answered one at a time, in order. Not here: sockets, and the limit on connections.

use gridkv_net::ring::ConnId;

use crate::clients::{About, CoreParts, Question, http};

/// Output that an HTTP connection may hold when its next request is answered.
const PAGE_OUTPUT: usize = 64 << 10;

/// An HTTP connection of a browser or a scraper.
#[derive(Default)]
pub(crate) struct Http {
    pub(crate) input: Vec<u8>,
    /// A task is making a page.
    pub(crate) busy: bool,
    pub(crate) last: bool,
    /// The input was not HTTP; this must be logged.
    pub(crate) strange: bool,
    /// Only probes are answered: the connection should be encrypted, and is not.
    pub(crate) open: bool,
}

/// Answers the next request of an HTTP connection, if it is complete.
pub(crate) fn next_page(
    core: &CoreParts<'_>,
    questions: &mut Vec<Question>,
    conn: ConnId,
    page: &mut Http,
    out: &mut Vec<u8>,
) {
    while !page.busy && !page.last && out.len() <= PAGE_OUTPUT {
        let http::Parsed::Request(mut request) = http::parse(&page.input) else { return };
        if page.open && !matches!(request.page, http::Page::Health | http::Page::Ready) {
            request.page = http::Page::TlsOnly;
        }
        page.input.drain(..request.consumed.min(page.input.len()));
        page.last = !request.keep_alive;
        page.strange = request.page == http::Page::BadRequest;
        let goes_on = !core.lifecycle.is_stopping();
        let ready = goes_on && core.lifecycle.is_ready();
        let asks_cores = match request.page {
            http::Page::Metrics | http::Page::SafeToRestart => true,
            http::Page::Ready => goes_on && !ready,
            _ => false,
        };
        if !asks_cores {
            http::respond(&request, http::Content { text: "", yes: ready }, out);
            continue;
        }
        page.busy = true;
        questions.push(Question { conn, slot: 0, about: About::Page(request) });
    }
}
