//! Parses requests for a node's HTTP pages and writes the replies, for a program that serves them on its own socket.
//!
//! These types are frozen, so they know four of the node's pages. The node itself uses `clients/http/`.

#![allow(deprecated)]

use crate::clients::http as current;

/// Longest head of a request, in bytes. A caller never needs to keep more.
pub const MAX_HEAD: usize = current::MAX_HEAD;

/// The requested page, or an error page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page {
    /// `/`
    Index,
    /// `/metrics`
    Metrics,
    /// `/healthz`
    Health,
    /// `/readyz`
    Ready,
    /// Something else: 404.
    NotFound,
    /// A method other than GET and HEAD: 405.
    MethodNotAllowed,
    /// Not HTTP, or with a body: 400.
    BadRequest,
    /// A head beyond the bounds: 431.
    TooLarge,
    /// Too many connections are open: 503.
    Busy,
}

const PAGES: [(Page, current::Page); 9] = [
    (Page::Index, current::Page::Index),
    (Page::Metrics, current::Page::Metrics),
    (Page::Health, current::Page::Health),
    (Page::Ready, current::Page::Ready),
    (Page::NotFound, current::Page::NotFound),
    (Page::MethodNotAllowed, current::Page::MethodNotAllowed),
    (Page::BadRequest, current::Page::BadRequest),
    (Page::TooLarge, current::Page::TooLarge),
    (Page::Busy, current::Page::Busy),
];

/// A valid request, or one that gets an error page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// The requested page, or an error page.
    pub page: Page,
    /// Length of the request in the input.
    pub consumed: usize,
    /// Whether the connection stays open after the reply.
    pub keep_alive: bool,
    /// Whether only the head of the reply is wanted (HEAD).
    pub head_only: bool,
}

/// Result of parsing the start of an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// The beginning of a request: read more.
    Incomplete,
    /// A request.
    Request(Request),
}

/// Content for the pages.
#[derive(Clone, Copy, Debug)]
pub struct Content<'a> {
    /// The text of [`Page::Metrics`].
    pub metrics: &'a str,
    /// The answer of [`Page::Ready`].
    pub ready: bool,
}

/// Parses the first request of `input`.
pub fn parse(input: &[u8]) -> Parsed {
    let current::Parsed::Request(request) = current::parse(input) else { return Parsed::Incomplete };
    let current::HttpRequest { page, consumed, keep_alive, head_only } = request;
    let page = PAGES.iter().find(|pair| pair.1 == page).map_or(Page::NotFound, |pair| pair.0);
    Parsed::Request(Request { page, consumed, keep_alive, head_only })
}

/// Appends the reply for a connection beyond the limit.
pub fn refuse_connection(out: &mut Vec<u8>) {
    current::refuse_connection(out);
}

/// Appends the reply to `request`.
pub fn respond(request: &Request, content: Content<'_>, out: &mut Vec<u8>) {
    let Request { page, consumed, keep_alive, head_only } = *request;
    let page = PAGES.iter().find(|pair| pair.0 == page).expect("every page is listed").1;
    let request = current::HttpRequest { page, consumed, keep_alive, head_only };
    current::respond(&request, current::Content { text: content.metrics, yes: content.ready }, out);
}
