//! The routes of the web page, from the head of a request to the bytes of a reply. Uses no socket and no clock.
//!
//! | route | answer |
//! |---|---|
//! | `GET /`, `GET /ui/FILE` | a file of `assets/` |
//! | `GET /ui/state?after=SECOND` | numbers and the cluster, for anybody |
//! | `GET /ui/details` | slow commands, hot keys and clients; takes `Authorization: Bearer TOKEN` |
//! | `POST /ui/login` | a token, for `Authorization: Login NAME:PASSWORD`, each in Base64 |
//! | `POST /ui/logout` | ends the login of its token |
//!
//! There are no cookies, and no header that lets another site read a reply or send `Authorization`.
//!
//! Not here: who may see what ([`super::logins`]), and the content (`commands/web/`).

use std::net::IpAddr;

use data_encoding::BASE64;

use super::{HttpRequest, MAX_HEADERS};

const SCRIPT: &str = "text/javascript";
/// Path, type and content.
const FILES: [(&str, &str, &str); 8] = [
    ("/", "text/html", include_str!("assets/index.html")),
    ("/ui/style.css", "text/css", include_str!("assets/style.css")),
    ("/ui/icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
    ("/ui/main.js", SCRIPT, include_str!("assets/main.js")),
    ("/ui/show.js", SCRIPT, include_str!("assets/show.js")),
    ("/ui/cluster.js", SCRIPT, include_str!("assets/cluster.js")),
    ("/ui/graphs.js", SCRIPT, include_str!("assets/graphs.js")),
    ("/ui/details.js", SCRIPT, include_str!("assets/details.js")),
];

/// Only the node's own files run, and no string can become markup.
const GUARDS: &str = "Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'\r\n\
    Cross-Origin-Resource-Policy: same-origin\r\nX-Content-Type-Options: nosniff\r\nReferrer-Policy: no-referrer\r\n";

/// What the page asks of the node. It has no `Debug`, because of the secrets in it.
#[derive(PartialEq, Eq)]
pub(crate) enum WebCall {
    State { after: u64 },
    Details { token: Option<Vec<u8>> },
    Login { name: Vec<u8>, password: Vec<u8> },
    Logout { token: Vec<u8> },
}

/// A request for a part of the web page.
pub(crate) enum WebRoute {
    /// It needs nothing of the node.
    Answered(WebReply<'static>),
    /// `is_local`: the request names a loopback host, and no proxy.
    Call { call: WebCall, is_local: bool },
}

/// A reply on a route of the web page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WebReply<'a> {
    File {
        kind: &'static str,
        text: &'static str,
    },
    Json(&'a str),
    /// 401, with the reason.
    NeedsLogin(&'static str),
    /// 405, with the methods of the route.
    OtherMethod(&'static str),
}

/// The route of a valid head, if it belongs to the web page.
pub(crate) fn route(head: &[u8]) -> Option<WebRoute> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    request.parse(head).ok()?;
    let target = request.path?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let header = |name: &str| {
        let found = request.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
        Some(std::str::from_utf8(found.value).unwrap_or_default().trim())
    };
    let proof = |scheme: &str| header("authorization")?.strip_prefix(scheme);
    let token = proof("Bearer ").map(|token| token.as_bytes().to_vec());
    let is_forwarded = ["forwarded", "x-forwarded-for", "x-real-ip", "via"].iter().any(|name| header(name).is_some());
    let is_local = header("host").is_some_and(is_loopback) && !is_forwarded;
    let ask = |call| WebRoute::Call { call, is_local };
    let (methods, route) = match path {
        "/ui/state" => {
            let after = query.strip_prefix("after=").and_then(|second| second.parse().ok()).unwrap_or(0);
            ("GET, HEAD", ask(WebCall::State { after }))
        }
        "/ui/details" => ("GET, HEAD", ask(WebCall::Details { token })),
        "/ui/login" => {
            let hint = WebReply::NeedsLogin("send `Authorization: Login NAME:PASSWORD`, each in Base64\n");
            ("POST", proof("Login ").and_then(login).map_or(WebRoute::Answered(hint), ask))
        }
        "/ui/logout" => ("POST", ask(WebCall::Logout { token: token.unwrap_or_default() })),
        _ => {
            let &(_, kind, text) = FILES.iter().find(|file| file.0 == path)?;
            ("GET, HEAD", WebRoute::Answered(WebReply::File { kind, text }))
        }
    };
    let fits = methods.split(", ").any(|method| Some(method) == request.method);
    Some(if fits { route } else { WebRoute::Answered(WebReply::OtherMethod(methods)) })
}

/// Not the scheme `Basic`: a user's name may have a colon, and browsers would remember the password.
fn login(proof: &str) -> Option<WebCall> {
    let (name, password) = proof.split_once(':')?;
    let [name, password] = [name, password].map(|text| BASE64.decode(text.as_bytes()).ok());
    Some(WebCall::Login { name: name?, password: password? })
}

/// Whether a `Host` is this machine whatever DNS says. Any site can let its own name point to 127.0.0.1.
fn is_loopback(host: &str) -> bool {
    let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(name, _)| name);
    let address = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(name);
    name.eq_ignore_ascii_case("localhost") || address.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

/// Appends the reply to `request`.
pub(crate) fn respond(request: &HttpRequest, reply: WebReply<'_>, out: &mut Vec<u8>) {
    let (status, kind, more, body) = match reply {
        WebReply::File { kind, text } => ("200 OK", kind, String::new(), text),
        WebReply::Json(text) => ("200 OK", "application/json", String::new(), text),
        WebReply::NeedsLogin(why) => ("401 Unauthorized", "text/plain", "WWW-Authenticate: Bearer\r\n".to_owned(), why),
        WebReply::OtherMethod(methods) => (
            "405 Method Not Allowed",
            "text/plain",
            format!("Allow: {methods}\r\n"),
            "use a method that `Allow` names\n",
        ),
    };
    super::write(request, status, &format!("{kind}; charset=utf-8"), &(more + GUARDS), body, out);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routed(line: &str, headers: &str) -> Option<WebRoute> {
        route(format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())
    }

    #[test]
    fn only_a_loopback_host_without_a_proxy_is_local() {
        let is_local =
            |headers: &str| matches!(routed("GET /ui/details", headers), Some(WebRoute::Call { is_local: true, .. }));
        for host in ["localhost", "LocalHost:80", "127.0.0.1:9379", "127.8.0.1", "[::1]", "[::1]:9379"] {
            assert!(is_local(&format!("Host: {host}")), "{host}");
        }
        for host in ["", "localhost.example", "127.0.0.1.example:80", "0.0.0.0:9379", "10.0.0.1", "[::]", "localhost:x"]
        {
            assert!(!is_local(&format!("Host: {host}")), "{host}");
        }
        assert!(!is_local("Accept: */*") && !is_local("Host: localhost\r\nX-Forwarded-For: 10.0.0.1"));
    }

    #[test]
    fn a_login_is_a_post_with_a_name_and_a_password() {
        let (given, name, password) = ("Authorization: Login YTpi:cHc=", b"a:b".to_vec(), b"pw".to_vec());
        let Some(WebRoute::Call { call, .. }) = routed("POST /ui/login", given) else { panic!("no call") };
        assert!(call == WebCall::Login { name, password });
        assert!(matches!(routed("GET /ui/login", given), Some(WebRoute::Answered(WebReply::OtherMethod("POST")))));
        for bad in ["Host: x", "Authorization: Login YTpi", "Authorization: Login !:!", "Authorization: Basic YTpi"] {
            assert!(
                matches!(routed("POST /ui/login", bad), Some(WebRoute::Answered(WebReply::NeedsLogin(_)))),
                "{bad}"
            );
        }
        assert!(routed("GET /ui/../mod.rs", given).is_none());
    }
}
