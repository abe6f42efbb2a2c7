//! A filter in Redis's files: the encoding 4 of `MBbloom--`.
//!
//! ```text
//!   filter   items layers options expansion layer…                         numbers are unsigned, or f64
//!   layer    capacity error:f64 hashes bits_per_item:f64 bits 0 bytes:string items
//! ```

use super::bits::{self, PAGE_BYTES};
use super::header::{FilterHeader, FilterLayer};
use crate::collection::{CollectionDraft, CollectionView};
use crate::rdb::{ModuleForm, ModuleOutcome, ModuleOutput, ModuleParts};
use crate::work::{STEP, WorkMeter};

const ENCODING: u16 = 4;
const UNUSABLE: &str = "Bloom filters of an old or unknown form, or beyond the limits";

pub(super) const FORM: ModuleForm = ModuleForm {
    encoding: ENCODING,
    bytes: |view| FilterHeader::of(view).ok().map(|header| header.bytes() + 64 * (1 + header.layers.len())),
    value_len: |view| FilterHeader::of(view).map_or(0, |header| header.bytes()),
    write: |view, out| Box::pin(write(view, out)),
    read: |parts, draft| Box::pin(read(parts, draft)),
};

async fn write(view: CollectionView<'_>, out: &ModuleOutput) -> bool {
    let header = FilterHeader::of(view).expect("a filter without one has no bytes in this form");
    for number in [header.items(), header.layers.len() as u64, header.options().into(), header.expansion.into()] {
        out.unsigned(number);
    }
    for (number, layer) in header.layers.iter().enumerate() {
        out.unsigned(layer.capacity);
        out.double(layer.error);
        out.unsigned(layer.hashes.into());
        out.double(layer.bits_per_item);
        out.unsigned(layer.bits);
        out.unsigned(0);
        out.begin_string(layer.bytes());
        for from in (0..layer.bytes()).step_by(STEP * PAGE_BYTES) {
            if from > 0 || number > 0 {
                WorkMeter::pause().await;
            }
            out.extend_string(&bits::bytes_of(view, number, from..layer.bytes().min(from + STEP * PAGE_BYTES)));
        }
        out.unsigned(layer.items);
    }
    true
}

/// The header, and the bytes of each layer.
fn parse(parts: &mut ModuleParts) -> Option<(FilterHeader, Vec<Vec<u8>>)> {
    let (items, count, options, expansion) =
        (parts.unsigned()?, parts.unsigned()?, parts.unsigned()?, parts.unsigned()?);
    let (mut layers, mut strings) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let (capacity, error, hashes) = (parts.unsigned()?, parts.double()?, parts.unsigned()?.try_into().ok()?);
        let (bits_per_item, bits, exponent) = (parts.double()?, parts.unsigned()?, parts.unsigned()?);
        strings.push(parts.string().filter(|bytes| bytes.len() as u64 == bits / 8 && exponent == 0)?);
        layers.push(FilterLayer { capacity, error, hashes, bits_per_item, bits, items: parts.unsigned()? });
    }
    let header = FilterHeader::checked(options.try_into().ok()?, expansion.try_into().ok()?, layers)?;
    (parts.encoding == ENCODING && header.items() == items).then_some((header, strings))
}

async fn read(parts: &mut ModuleParts, draft: &mut CollectionDraft) -> ModuleOutcome {
    let (header, strings) = parse(parts).ok_or(UNUSABLE)?;
    bits::begin(&mut draft.editor(), &header);
    for (layer, bytes) in strings.into_iter().enumerate() {
        bits::fill(draft, layer, &bytes).await;
        WorkMeter::pause().await;
    }
    Ok(())
}
