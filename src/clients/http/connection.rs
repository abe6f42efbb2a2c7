//! One HTTP connection: which of its requests is answered next, and whether a task must make the page.
//!
//! Requests are answered one at a time, in order. Not here: sockets, and the limit on connections.

use gridkv_net::ring::ConnId;

use crate::clients::http::web::{self, WebCall, WebRoute};
use crate::clients::{About, CoreParts, Question, http};
use crate::users::address::ClientAddress;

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
    pub(crate) is_encrypted: bool,
    /// Its latest request is a login.
    logs_in: bool,
}

impl Http {
    /// Whether a new connection may take its place. Refused logins wait, and must not keep probes out meanwhile.
    pub(crate) fn can_give_way(&self) -> bool {
        !self.last && (!self.busy || self.logs_in)
    }
}

/// A call of the web page, and who makes it.
pub(crate) struct WebQuestion {
    pub(crate) request: http::HttpRequest,
    pub(crate) call: WebCall,
    /// As in [`WebRoute::Call`].
    pub(crate) is_local: bool,
    pub(crate) from: ClientAddress,
    pub(crate) is_encrypted: bool,
}

/// Answers the next request of an HTTP connection, if it is complete.
pub(crate) fn next_page(
    core: &CoreParts<'_>,
    questions: &mut Vec<Question>,
    conn: ConnId,
    from: &ClientAddress,
    page: &mut Http,
    out: &mut Vec<u8>,
) {
    while !page.busy && !page.last && out.len() <= PAGE_OUTPUT {
        let http::Parsed::Request(mut request) = http::parse(&page.input) else { return };
        if page.open && !matches!(request.page, http::Page::Health | http::Page::Ready) {
            request.page = http::Page::TlsOnly;
        }
        let may_be_web = matches!(request.page, http::Page::Index | http::Page::NotFound);
        let route = if may_be_web { web::route(&page.input) } else { None };
        page.input.drain(..request.consumed.min(page.input.len()));
        page.last = !request.keep_alive;
        page.strange = request.page == http::Page::BadRequest;
        page.logs_in = matches!(route, Some(WebRoute::Call { call: WebCall::Login { .. }, .. }));
        if let Some(route) = route {
            match route {
                WebRoute::Answered(reply) => web::respond(&request, reply, out),
                WebRoute::Call { call, is_local } => {
                    let (from, is_encrypted) = (from.clone(), page.is_encrypted);
                    let question = WebQuestion { request, call, is_local, from, is_encrypted };
                    page.busy = true;
                    questions.push(Question { conn, slot: 0, about: About::Web(Box::new(question)) });
                }
            }
            continue;
        }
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
