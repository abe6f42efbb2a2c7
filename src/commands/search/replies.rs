//! Encodes the reply of a query, and frees it on the way. It can pause.

use gridkv_engine::buffer::reserve_ahead;
use gridkv_engine::reply::Reply;
use gridkv_search::{ReplyValue, SearchMeter};

/// A longer string is copied in parts.
const PART: usize = 64 << 10;

pub(super) async fn write(reply: ReplyValue, out: &mut dyn Reply) {
    type Values = Box<dyn Iterator<Item = ReplyValue>>;
    let (mut open, mut meter) = (vec![Box::new(std::iter::once(reply)) as Values], SearchMeter::default());
    while let Some(values) = open.last_mut() {
        match values.next() {
            None => drop(open.pop()),
            Some(ReplyValue::Null) => out.null(),
            Some(ReplyValue::Integer(number)) => out.integer(number),
            Some(ReplyValue::Double(number)) => out.double(number),
            Some(ReplyValue::Simple(text)) => out.simple(text),
            Some(ReplyValue::Bulk(bytes)) if bytes.len() > PART && out.encoded(&[]) => {
                out.encoded(format!("${}\r\n", bytes.len()).as_bytes());
                for part in bytes.chunks(PART).chain([&b"\r\n"[..]]) {
                    out.encoded(part);
                    out.buffer().into_iter().for_each(reserve_ahead);
                    meter.spend(part.len() / 16).await;
                }
            }
            Some(ReplyValue::Bulk(bytes)) => {
                out.bulk(&bytes);
                meter.spend(bytes.len() / 16).await;
            }
            Some(ReplyValue::Array(values)) => {
                out.array(values.len());
                open.push(Box::new(values.into_iter()));
            }
            Some(ReplyValue::Set(values)) => {
                out.set(values.len());
                open.push(Box::new(values.into_iter()));
            }
            Some(ReplyValue::Map(pairs)) => {
                out.map(pairs.len());
                open.push(Box::new(pairs.into_iter().flat_map(<[ReplyValue; 2]>::from)));
            }
        }
        out.buffer().into_iter().for_each(reserve_ahead);
        meter.spend(8).await;
    }
}
