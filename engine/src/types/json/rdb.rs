//! A document in Redis's files: one string in a value of `ReJSON-RL`.
//!
//! In the encoding 3, which is written, that string is JSON. In the encoding 4 of Redis 8.8 it is CBOR (RFC 8949), with
//! the typed arrays of RFC 8746. That is turned into JSON, and then checked like a client's text.

use std::io::Write;

use super::document::JsonDocument;
use super::meter::MOST_DEPTH;
use super::{fill_draft, text};
use crate::collection::{CollectionDraft, CollectionView};
use crate::rdb::{ModuleForm, ModuleOutcome, ModuleOutput, ModuleParts};
use crate::record::MAX_VALUE_LEN;
use crate::work::{STEP_BYTES, WorkMeter};

const UNUSABLE: &str = "JSON documents of an old or unknown form, or beyond the limits";
/// Redis's tag for an array of bfloat16, little endian.
const BFLOAT16_ARRAY: u64 = 65536;
/// Ends a container whose length is not given.
const BREAK: u8 = 0xff;

pub(super) const FORM: ModuleForm = ModuleForm {
    encoding: 3,
    bytes: |view| JsonDocument(view).root().is_ok().then(|| view.memory_bytes()),
    value_len: |view| JsonDocument(view).totals().0,
    write: |view, out| Box::pin(write(view, out)),
    read: |parts, draft| Box::pin(read(parts, draft)),
};

async fn write(view: CollectionView<'_>, out: &ModuleOutput) -> bool {
    // Malformed elements give an empty string, which is no JSON. So no reader takes it for a document.
    let text = text(view).await.unwrap_or_default();
    out.begin_string(text.len());
    for part in text.chunks(STEP_BYTES) {
        out.extend_string(part);
        if part.len() == STEP_BYTES {
            WorkMeter::pause().await;
        }
    }
    !text.is_empty()
}

async fn read(parts: &mut ModuleParts, draft: &mut CollectionDraft) -> ModuleOutcome {
    let longest = parts.most_bytes.min(MAX_VALUE_LEN);
    let text = match (parts.encoding, parts.string()) {
        (3, text) => text,
        (4, Some(cbor)) => {
            CborReader { rest: &cbor, text: Vec::new(), longest, meter: WorkMeter::default() }.all().await
        }
        _ => None,
    };
    fill_draft(draft, &text.ok_or(UNUSABLE)?, longest).await.map_err(|_| UNUSABLE)
}

/// An array or a map that is being read.
struct CborContainer {
    is_map: bool,
    /// How many values it has, with its keys; `None` if a [`BREAK`] ends it.
    len: Option<u64>,
    done: u64,
}

/// Turns CBOR into JSON. Its methods give `None` for bytes that are malformed, or that JSON cannot express.
struct CborReader<'a> {
    rest: &'a [u8],
    text: Vec<u8>,
    /// The most bytes of the text.
    longest: usize,
    meter: WorkMeter,
}

fn big_endian(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// The value of a float of 16 bits.
fn half_float(bits: u64) -> f32 {
    let (exponent, fraction) = ((bits >> 10 & 31) as i32, (bits & 1023) as f32);
    let size = match exponent {
        0 => fraction * 2f32.powi(-24),
        31 => f32::NAN,
        _ => (1024.0 + fraction) * 2f32.powi(exponent - 25),
    };
    if bits >> 15 == 0 { size } else { -size }
}

impl<'a> CborReader<'a> {
    async fn all(mut self) -> Option<Vec<u8>> {
        let mut open: Vec<CborContainer> = Vec::new();
        loop {
            if let Some(last) = open.last_mut() {
                let is_key = last.is_map && last.done.is_multiple_of(2);
                self.text.extend((last.done > 0).then_some(if last.is_map && !is_key { b':' } else { b',' }));
                // A key is a string.
                (!is_key || self.rest.first()? >> 5 == 3).then_some(())?;
                last.done += 1;
            }
            open.extend(self.value().await?);
            (open.len() <= MOST_DEPTH).then_some(())?;
            while let Some(last) =
                open.pop_if(|last| last.len.map_or(self.rest.first() == Some(&BREAK), |len| len == last.done))
            {
                self.rest = &self.rest[usize::from(last.len.is_none())..];
                (!last.is_map || last.done.is_multiple_of(2)).then_some(())?;
                self.text.push(if last.is_map { b'}' } else { b']' });
            }
            if open.is_empty() {
                return self.rest.is_empty().then_some(self.text);
            }
            self.step().await?;
        }
    }

    async fn step(&mut self) -> Option<()> {
        self.meter.tick().await;
        (self.text.len() <= self.longest).then_some(())
    }

    fn take(&mut self, len: u64) -> Option<&'a [u8]> {
        self.rest.split_off(..usize::try_from(len).ok()?)
    }

    /// The major type, the five bits behind it, and the number that those announce.
    fn head(&mut self) -> Option<(u8, u8, Option<u64>)> {
        let first = *self.rest.split_off_first()?;
        let number = match first & 31 {
            short @ ..24 => Some(short.into()),
            width @ 24..28 => Some(big_endian(self.take(1 << (width - 24))?)),
            31 => None,
            _ => return None,
        };
        Some((first >> 5, first & 31, number))
    }

    /// Writes a value, or only the beginning of the container that it returns.
    async fn value(&mut self) -> Option<Option<CborContainer>> {
        match self.head()? {
            (0, _, Some(number)) => self.integer(number.into()),
            (1, _, Some(number)) => self.integer(-1 - i128::from(number)),
            (3, _, Some(len)) => self.string(len).await?,
            (major @ (4 | 5), _, count) => {
                let is_map = major == 5;
                self.text.push(if is_map { b'{' } else { b'[' });
                let len = count.map(|count| count.saturating_mul(1 + u64::from(is_map)));
                return Some(Some(CborContainer { is_map, len, done: 0 }));
            }
            (6, _, Some(tag)) => self.typed_array(tag).await?,
            (7, 20, _) => self.text.extend(b"false"),
            (7, 21, _) => self.text.extend(b"true"),
            (7, 22, _) => self.text.extend(b"null"),
            // A writer may take a short form for a number of 64 bits that has the same value in it.
            (7, 25, Some(bits)) => self.float(f64::from(half_float(bits))),
            (7, 26, Some(bits)) => self.float(f64::from(f32::from_bits(bits as u32))),
            (7, 27, Some(bits)) => self.float(f64::from_bits(bits)),
            _ => return None,
        }
        Some(None)
    }

    fn integer(&mut self, number: i128) {
        self.text.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    }

    /// The shortest digits that give this float. One that is not finite gives a word, which is no JSON.
    fn float(&mut self, number: impl std::fmt::Debug) {
        write!(self.text, "{number:?}").expect("a vector takes all bytes");
    }

    async fn string(&mut self, len: u64) -> Option<()> {
        self.text.push(b'"');
        for part in self.take(len)?.chunks(128) {
            for &byte in part {
                match byte {
                    b'"' | b'\\' | ..b' ' => write!(self.text, "\\u{byte:04x}").ok()?,
                    _ => self.text.push(byte),
                }
            }
            self.step().await?;
        }
        self.text.push(b'"');
        Some(())
    }

    /// The bits of a tag are `010`, whether it has floats, signs, little-endian numbers, and two for their width.
    async fn typed_array(&mut self, tag: u64) -> Option<()> {
        let (is_float, is_signed) = (tag & 16 != 0, tag & 8 != 0);
        let (width, is_little) = match tag {
            64..=75 | 77..=82 | 84..=86 => (1 << ((tag & 3) + u64::from(is_float)), tag & 4 != 0),
            BFLOAT16_ARRAY => (2, true),
            _ => return None,
        };
        let (2, _, Some(len)) = self.head()? else { return None };
        let numbers = self.take(len).filter(|bytes| bytes.len().is_multiple_of(width))?;
        self.text.push(b'[');
        for (nth, bytes) in numbers.chunks(width).enumerate() {
            let unused = 64 - 8 * width;
            let bits = if is_little { big_endian(bytes).swap_bytes() >> unused } else { big_endian(bytes) };
            self.text.extend((nth > 0).then_some(b','));
            match (is_float, width) {
                _ if tag == BFLOAT16_ARRAY => self.float(f32::from_bits((bits as u32) << 16)),
                (true, 2) => self.float(half_float(bits)),
                (true, 4) => self.float(f32::from_bits(bits as u32)),
                (true, _) => self.float(f64::from_bits(bits)),
                _ if is_signed => self.integer(((bits << unused) as i64 >> unused).into()),
                _ => self.integer(bits.into()),
            }
            self.step().await?;
        }
        self.text.push(b']');
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::tests::EditDice;
    use crate::command::testing::Console;
    use crate::rdb::{DumpPayload, RdbDialect, RdbWriter, WholeValue, crc64, dump_collection};
    use crate::store::StoreConfig;
    use crate::work::{advance, without_pause};

    /// The payload of `DUMP` for a string of less than 16 KiB, with the id of `ReJSON-RL`.
    fn payload(encoding: u8, string: &[u8]) -> Vec<u8> {
        let id = [7, 0x81, 0x45, 0xe2, 0x52, 0x38, 0xdf, 0x91, 0x2c, encoding, 5];
        let len = (0x4000 | string.len() as u16).to_be_bytes();
        let mut bytes = [&id[..], &len[usize::from(string.len() < 64)..], string, &[0, 8, 0]].concat();
        bytes.extend(crc64(0, &bytes).to_le_bytes());
        bytes
    }

    fn restored(encoding: u8, string: &[u8]) -> Option<String> {
        let value = DumpPayload::open(&payload(encoding, string)).unwrap().value(0, 1 << 20).ok()?;
        String::from_utf8(without_pause(text(value.collection()?)).unwrap()).ok()
    }

    fn bytes_of(hex: &str) -> Vec<u8> {
        Vec::from_iter((0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()))
    }

    #[test]
    fn a_document_is_dumped_as_its_text_and_a_large_one_in_slices() {
        let (mut console, mut steps) = (Console::new(), 0);
        let large = format!("[{}]", vec![r#"{"a":[1.5,"b"]}"#; 10_000].join(","));
        let [short, long] = [r#"{"a":[1,"b"]}"#, &large].map(|json| {
            assert_eq!(console.run_args(&[b"JSON.SET", b"k", b"$", json.as_bytes()]), "OK");
            let frozen = console.store.frozen_collection(console.store.locate(b"k"), b"k").unwrap();
            let mut work = Box::pin(dump_collection(frozen.view()));
            let dumped = std::iter::repeat_with(|| advance(work.as_mut(), 1)).inspect(|_| steps += 1).flatten().next();
            let dumped = dumped.flatten().unwrap();
            assert_eq!(console.run_args(&[b"RESTORE", b"copy", b"0", &dumped, b"REPLACE"]), "OK");
            assert_eq!(console.run("JSON.GET copy"), console.run("JSON.GET k"));
            dumped
        });
        assert_eq!(short, payload(3, br#"{"a":[1,"b"]}"#));
        assert!(long.len() - large.len() < 40 && steps > 20, "{steps}");
        assert_eq!([2, 3, 5].map(|encoding| restored(encoding, b" [1, 2]")), [None, Some("[1,2]".into()), None]);
        assert_eq!(restored(3, b"[1,"), None);
    }

    #[test]
    fn no_document_and_no_filter_beyond_max_value_is_restored() {
        let mut roomy = Console::new();
        let mut narrow = Console::with(StoreConfig { max_value: 5000, ..StoreConfig::default() });
        let string = |len: usize| format!("JSON.SET k $ \"\\\"{}\\\"\"", "x".repeat(len - 2));
        for (line, fits) in [(string(5000), true), (string(5001), false), ("BF.RESERVE k 0.01 9000".into(), false)] {
            roomy.run("DEL k");
            assert_eq!(roomy.run(&line), "OK");
            let reply = narrow.run(&format!("RESTORE k 0 {} REPLACE", roomy.run("DUMP k")));
            assert!(if fits { reply == "OK" } else { reply.contains("max") }, "{reply}");
        }
    }

    #[test]
    fn a_malformed_document_is_neither_dumped_nor_exported() {
        let mut console = Console::new();
        assert_eq!(console.run(&format!("JSON.SET k $ [{}0]", "1,".repeat(200))), "OK");
        let frozen = console.store.frozen_collection(console.store.locate(b"k"), b"k").unwrap();
        let mut draft = CollectionDraft::new(frozen);
        draft.cut(2..draft.view().len());
        let damaged = draft.into_collection();
        console.store.install(b"k", CollectionDraft::new(damaged.clone()), 0, console.now).unwrap();
        assert!(console.run("DUMP k").contains("malformed"));
        let mut writer = RdbWriter::new(Vec::new(), RdbDialect::Redis70);
        assert!(writer.write(crate::database::Database::FIRST, b"k", &WholeValue::Collection(damaged), 0).is_err());
    }

    const CBOR: [(&str, &str); 17] = [
        ("1bffffffffffffffff", "18446744073709551615"),
        ("3903e7", "-1000"),
        ("83f4f5f6", "[false,true,null]"),
        ("84f93c00f98001fa47c35000fb3ff199999999999a", "[1.0,-5.960464477539063e-8,100000.0,1.1]"),
        ("fa3dcccccd", "0.10000000149011612"),
        ("65225c0ac3bc", r#""\"\\\nü""#),
        ("a26161016162820203", r#"{"a":1,"b":[2,3]}"#),
        ("bf61619f80a0ff616260ff", r#"{"a":[[],{}],"b":""}"#),
        ("d8404201ff", "[1,255]"),
        ("d8484201ff", "[1,-1]"),
        ("d841440102fffe", "[258,65534]"),
        ("d84d440102feff", "[513,-2]"),
        ("d84f48ffffffffffffffff", "[-1]"),
        ("d85444003c00c1", "[1.0,-2.5]"),
        ("82d85544cdcccc3dd85540", "[[0.1],[]]"),
        ("d852483ff199999999999a", "[1.1]"),
        ("da0001000044803f20c0", "[1.0,-2.5]"),
    ];

    #[test]
    fn cbor_with_typed_arrays_gives_the_same_values_and_all_else_is_refused() {
        for (hex, json) in CBOR {
            assert_eq!(restored(4, &bytes_of(hex)).as_deref(), Some(json), "{hex}");
        }
        let too_deep = "81".repeat(129) + "01";
        let wrong =
            ["", "0101", "8201", "ff", "a10101", "bf6161ff", "4101", "61ff", "f7", "f97c00", "c001", "d85541ff"];
        for hex in wrong.into_iter().chain(["9bffffffffffffffff", "7bffffffffffffffff", &too_deep]) {
            assert_eq!(restored(4, &bytes_of(hex)), None, "{hex}");
        }
        assert!(restored(4, &bytes_of(&too_deep[2..])).is_some());
    }

    #[test]
    fn damaged_cbor_gives_a_document_or_a_refusal() {
        let (mut dice, mut documents) = (EditDice(0), 0);
        for _ in 0..5000 {
            let mut cbor = bytes_of(CBOR[dice.below(CBOR.len())].0);
            let at = dice.below(cbor.len());
            cbor[at] = dice.below(256) as u8;
            documents += usize::from(restored(4, &cbor).is_some());
        }
        assert!((500..4500).contains(&documents), "{documents}");
    }
}
