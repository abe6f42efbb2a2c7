//! A [place](super) that is a prefix in a bucket of S3, or of a store that speaks its protocol.
//!
//! `rusty_s3` signs the requests and reads lists, and `ureq` carries them. A request that may succeed later is
//! repeated.
//!
//! Not here: settings and keys (`aws_settings`, `aws_keys`).

use std::io::Read;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use data_encoding::BASE64;
use gridkv_net::line::OneLine;
use md5::{Digest, Md5};
use rusty_s3::actions::{ListObjectsV2, ListObjectsV2Response};
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use ureq::http::Response;
use ureq::{Agent, Body};

use super::aws_settings::{AwsSettings, endpoint_of_aws, without_address, xml_text};
use super::{BackupPlace, ListedObject, PlacedBytes, aws_keys};
use crate::refusal::Refusal;

/// How long a signed request is valid.
const SIGNED_FOR: Duration = Duration::from_secs(900);
/// Keys are fetched again after this time. Temporary ones are handed out for longer.
const KEYS_FOR: Duration = Duration::from_secs(240);
/// How often a request is tried, and the first and the longest pause between two tries.
const TRIES: u32 = 6;
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(8));
/// Most bytes of a reply that is no object.
const LONGEST_XML: usize = 16 << 20;

pub(super) struct BucketPlace {
    bucket: Bucket,
    /// Empty, or with a `/` at its end.
    prefix: String,
    settings: AwsSettings,
    agent: Agent,
    /// With the time at which they were fetched.
    keys: Mutex<(Credentials, Instant)>,
    tries: u32,
}

/// A whole reply of the store.
struct BucketReply {
    status: u16,
    content: PlacedBytes,
    /// The region of the bucket, if the store has named it.
    region: Option<String>,
}

impl BucketReply {
    fn of(mut reply: Response<Body>, most: usize) -> Result<BucketReply, ureq::Error> {
        let header = |name| Some(reply.headers().get(name)?.to_str().ok()?.to_owned());
        let (tag, region, mut bytes) = (header("etag").unwrap_or_default(), header("x-amz-bucket-region"), Vec::new());
        let most = if reply.status().is_success() { most } else { LONGEST_XML };
        // Only a connection that was read to its end is used again.
        reply.body_mut().as_reader().take(most as u64 + 1).read_to_end(&mut bytes)?;
        bytes.truncate(most);
        Ok(BucketReply { status: reply.status().as_u16(), content: PlacedBytes { bytes, tag }, region })
    }

    fn text(&self, element: &str) -> String {
        xml_text(&String::from_utf8_lossy(&self.content.bytes), element).unwrap_or_default().to_owned()
    }

    fn lacks_object(&self) -> bool {
        self.status == 404 && self.text("Code") != "NoSuchBucket"
    }

    fn may_pass(&self) -> bool {
        match self.status {
            400 => matches!(&*self.text("Code"), "RequestTimeout" | "BadDigest" | "ExpiredToken"),
            status => matches!(status, 408 | 409 | 429 | 500 | 502..=504),
        }
    }
}

impl BucketPlace {
    /// Opens `BUCKET/PREFIX`.
    pub(super) fn open(address: &str, settings: AwsSettings) -> Result<BucketPlace, Refusal> {
        let (name, prefix) = address.split_once('/').unwrap_or((address, ""));
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        let parts = Vec::from_iter(prefix.split('/').filter(|part| !part.is_empty()));
        // It may hold a password, so it is not shown.
        if name.is_empty() || !name.bytes().all(is_plain) || parts.iter().any(|part| matches!(*part, "." | "..")) {
            return Err(Refusal::new("the address must look like s3://BUCKET/PREFIX").with_hint(
                "give keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and a host in AWS_ENDPOINT_URL",
            ));
        }
        let profile = settings.profile()?;
        let (region, own) = (settings.region(&profile)?, settings.endpoint("s3", &profile)?);
        let style = match profile.get("addressing_style").map(|it| &**it) {
            Some("virtual") => UrlStyle::VirtualHost,
            // The certificate of AWS fits no name with a dot.
            style if style == Some("path") || own.is_some() || name.contains('.') => UrlStyle::Path,
            _ => UrlStyle::VirtualHost,
        };
        let endpoint = own.unwrap_or_else(|| endpoint_of_aws("s3", &region));
        let bucket = endpoint.parse().ok().and_then(|url| Bucket::new(url, style, name.to_owned(), region).ok());
        let bucket = bucket.ok_or_else(|| {
            Refusal::new(format!("{endpoint} is no address for the bucket {name}")).with_hint("check AWS_ENDPOINT_URL")
        })?;
        let agent = settings.agent(&profile, endpoint.starts_with("https:"))?;
        let tries = settings.find(&["AWS_MAX_ATTEMPTS"], &profile, "max_attempts").and_then(|it| it.parse().ok());
        let keys = Mutex::new((aws_keys::fetch(&settings, &agent)?, Instant::now()));
        let prefix = parts.iter().map(|part| format!("{part}/")).collect();
        Ok(BucketPlace { bucket, prefix, settings, agent, keys, tries: tries.unwrap_or(TRIES) })
    }

    fn keys(&self, have_expired: bool) -> Credentials {
        let (keys, fetched) = &mut *self.keys.lock().expect("no thread panics with it");
        if have_expired || fetched.elapsed() >= KEYS_FOR {
            *fetched = Instant::now();
            match aws_keys::fetch(&self.settings, &self.agent) {
                Ok(new) => *keys = new,
                Err(why) => eprintln!("warning: the keys for S3 were not renewed: {why}"),
            }
        }
        keys.clone()
    }

    /// Sends a request until it gets a reply that lasts. That is an error unless it is a success, or `is_expected`.
    fn ask(
        &self,
        (doing, name): (&str, &str),
        most: usize,
        is_expected: impl Fn(&BucketReply) -> bool,
        send: impl Fn(&Credentials) -> Result<Response<Body>, ureq::Error>,
    ) -> Result<BucketReply, Refusal> {
        let (mut tries, mut pause, mut have_expired) = (1, PAUSES.0, false);
        loop {
            let keys = self.keys(have_expired);
            let (why, hint) = match send(&keys).and_then(|reply| BucketReply::of(reply, most)) {
                Ok(reply) if (200..300).contains(&reply.status) || is_expected(&reply) => return Ok(reply),
                Ok(reply) if tries >= self.tries || !reply.may_pass() => self.explain(&reply, &keys),
                Err(error) if without_address(&error).contains("certificate") => {
                    (without_address(&error), "name the file with the CA of that store in AWS_CA_BUNDLE".to_owned())
                }
                Err(error) if tries >= self.tries => {
                    (without_address(&error), format!("is the store at {} running?", self.bucket.base_url()))
                }
                passing => {
                    have_expired = passing.is_ok_and(|reply| reply.text("Code") == "ExpiredToken");
                    std::thread::sleep(pause);
                    (tries, pause) = (tries + 1, PAUSES.1.min(2 * pause));
                    continue;
                }
            };
            return Err(
                Refusal::new(format!("{} cannot be {doing}: {}", self.shown(name), OneLine(why))).with_hint(hint)
            );
        }
    }

    /// What a reply says, and what to do about it.
    fn explain(&self, reply: &BucketReply, keys: &Credentials) -> (String, String) {
        let (code, mut message) = (reply.text("Code"), reply.text("Message"));
        for secret in [keys.secret()].into_iter().chain(keys.token()).filter(|secret| !secret.is_empty()) {
            message = message.replace(secret, "…");
        }
        let region = reply.region.clone().unwrap_or_else(|| reply.text("Region"));
        let hint = match &*code {
            _ if !region.is_empty() && region != self.bucket.region() => &format!("set AWS_REGION={}", OneLine(region)),
            "NoSuchBucket" => "create the bucket first, or check its name",
            "RequestTimeTooSkewed" => "set the clock of this machine",
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken" => "check the keys for S3",
            _ if reply.status == 403 => {
                "allow these keys s3:ListBucket, s3:GetObject, s3:PutObject and s3:DeleteObject"
            }
            _ => "check AWS_ENDPOINT_URL and AWS_REGION, and the log of the store",
        };
        (format!("{} {code} {message}", reply.status).trim_end().to_owned(), hint.to_owned())
    }

    fn put(&self, name: &str, bytes: &[u8], only_new: bool) -> Result<BucketReply, Refusal> {
        let (object, sum) = (self.prefix.clone() + name, BASE64.encode(&Md5::digest(bytes)));
        let headers = &[("content-md5", &*sum), ("if-none-match", "*")][..1 + usize::from(only_new)];
        let is_expected = |reply: &BucketReply| only_new && matches!(reply.status, 412 | 501);
        self.ask(("written", name), LONGEST_XML, is_expected, |keys| {
            let mut action = self.bucket.put_object(Some(keys), &object);
            headers.iter().for_each(|(name, value)| action.headers_mut().insert(*name, *value));
            let request = self.agent.put(action.sign(SIGNED_FOR).as_str());
            headers.iter().fold(request, |request, (name, value)| request.header(*name, *value)).send(bytes)
        })
    }
}

impl BackupPlace for BucketPlace {
    fn shown(&self, name: &str) -> String {
        format!("s3://{}/{}{name}", self.bucket.name(), self.prefix)
    }

    fn read(&self, name: &str, most: usize) -> Result<Option<PlacedBytes>, Refusal> {
        let (object, range) = (self.prefix.clone() + name, format!("bytes=0-{}", most.saturating_sub(1)));
        // An empty object has no range.
        let is_expected = |reply: &BucketReply| reply.lacks_object() || reply.status == 416;
        let reply = self.ask(("read", name), most, is_expected, |keys| {
            let url = self.bucket.get_object(Some(keys), &object).sign(SIGNED_FOR);
            self.agent.get(url.as_str()).header("range", &range).call()
        })?;
        Ok(match reply.status {
            404 => None,
            416 => Some(PlacedBytes { bytes: Vec::new(), tag: String::new() }),
            _ => Some(reply.content),
        })
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<String, Refusal> {
        Ok(self.put(name, bytes, false)?.content.tag)
    }

    fn write_new(&self, name: &str, bytes: &[u8]) -> Result<bool, Refusal> {
        // Some stores ignore the condition, and some refuse it.
        if self.read(name, 1)?.is_some() {
            return Ok(false);
        }
        match self.put(name, bytes, true)?.status {
            // An earlier try may have arrived.
            412 => Ok(self.read(name, bytes.len() + 1)?.is_some_and(|there| there.bytes == bytes)),
            501 => self.write(name, bytes).map(|_| true),
            _ => Ok(true),
        }
    }

    fn list(&self, folder: &str) -> Result<Vec<ListedObject>, Refusal> {
        let (prefix, mut all, mut next) = (format!("{}{folder}/", self.prefix), Vec::new(), None::<String>);
        loop {
            let send = |keys: &Credentials| {
                let mut action = self.bucket.list_objects_v2(Some(keys));
                action.with_prefix(&prefix);
                next.iter().for_each(|token| action.with_continuation_token(token));
                self.agent.get(action.sign(SIGNED_FOR).as_str()).call()
            };
            let xml = self.ask(("listed", folder), LONGEST_XML, |_| false, send)?.content.bytes;
            let xml = String::from_utf8_lossy(&xml);
            let page = read_list(&xml).ok_or_else(|| {
                Refusal::new(format!("{} cannot be listed: the reply is no list of S3", self.shown(folder)))
                    .with_hint("check AWS_ENDPOINT_URL")
            })?;
            for object in page.contents.into_iter().filter(|it| it.key.starts_with(&prefix) && !it.key.ends_with('/')) {
                let since_epoch = object.last_modified.and_then(|time| Duration::try_from(time.as_duration()).ok());
                let written = since_epoch.map(|since| std::time::UNIX_EPOCH + since);
                let name = object.key[self.prefix.len()..].to_owned();
                all.push(ListedObject { name, bytes: object.size.unwrap_or_default(), written });
            }
            next = page.next_continuation_token;
            if next.is_none() {
                return Ok(all);
            }
        }
    }

    fn remove(&self, name: &str) -> Result<(), Refusal> {
        let object = self.prefix.clone() + name;
        let send = |keys: &Credentials| {
            self.agent.delete(self.bucket.delete_object(Some(keys), &object).sign(SIGNED_FOR).as_str()).call()
        };
        self.ask(("removed", name), LONGEST_XML, BucketReply::lacks_object, send).map(drop)
    }
}

/// The library refuses a whole list for one time in another format than that of S3. Such a list gets no times.
fn read_list(xml: &str) -> Option<ListObjectsV2Response> {
    let without_times = |_| ListObjectsV2::parse_response(&xml.replace("LastModified>", "Unread>"));
    ListObjectsV2::parse_response(xml).or_else(without_times).ok().filter(|_| xml.contains("ListBucketResult"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_with_a_time_in_another_format_still_has_its_objects() {
        for (time, seconds) in [("1970-01-01T00:01:00.000Z", Some(60)), ("Thu, 01 Jan 1970 00:01:00 GMT", None)] {
            let xml = format!(
                "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Contents><Key>k</Key>\
                 <LastModified>{time}</LastModified><Size>7</Size></Contents></ListBucketResult>"
            );
            let object = read_list(&xml).unwrap().contents.remove(0);
            assert_eq!((object.size, object.last_modified.map(|time| time.as_second())), (Some(7), seconds));
        }
    }
}
