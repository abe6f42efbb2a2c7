//! Typed values as JSON, for maps and collections. Pure. Each float is read as it was written, or is refused.
//!
//! `serde_json` writes `null` for a NaN or an infinity, and has no option against that. So [`ExactFloats`] stands
//! between it and each part of a value.

use serde::de::DeserializeOwned;
use serde::ser::{self, Serialize, Serializer};

use crate::Error;

/// The shortest digits of this number give its neighbour if they are read as an `f64` first, as in a flattened struct.
const ROUNDED_TWICE: f32 = 7.038531e-26;

pub(super) fn encode<V: Serialize>(key: &[u8], value: &V) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(&ExactFloats(value)).map_err(|error| Error::json(key, &error))
}

pub(super) fn decode<V: DeserializeOwned>(key: &[u8], json: &[u8]) -> Result<V, Error> {
    serde_json::from_slice(json).map_err(|error| Error::json(key, &error))
}

/// Wraps a value, a serializer, or the serializer of a compound. It passes on everything but floats unchanged.
struct ExactFloats<T>(T);

impl<T: Serialize> Serialize for ExactFloats<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(ExactFloats(serializer))
    }
}

type StaticName = &'static str;

macro_rules! pass_on {
    (plain: $($method:ident($($name:ident: $kind:ty),*)),*) => {$(
        fn $method(self, $($name: $kind),*) -> Result<S::Ok, S::Error> {
            self.0.$method($($name),*)
        }
    )*};
    (wrappers: $($method:ident($($name:ident: $kind:ty),*)),*) => {$(
        fn $method<T: Serialize + ?Sized>(self, $($name: $kind,)* inner: &T) -> Result<S::Ok, S::Error> {
            self.0.$method($($name,)* &ExactFloats(inner))
        }
    )*};
    (compounds: $($method:ident($($name:ident: $kind:ty),*) -> $compound:ident),*) => {$(
        type $compound = ExactFloats<S::$compound>;

        fn $method(self, $($name: $kind),*) -> Result<Self::$compound, S::Error> {
            self.0.$method($($name),*).map(ExactFloats)
        }
    )*};
    (parts: $($compound:ident { $($method:ident($($name:ident)?)),* }),*) => {$(
        impl<S: ser::$compound> ser::$compound for ExactFloats<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: StaticName,)? part: &T) -> Result<(), S::Error> {
                self.0.$method($($name,)? &ExactFloats(part))
            })*

            fn end(self) -> Result<S::Ok, S::Error> {
                self.0.end()
            }
        }
    )*};
}

impl<S: Serializer> Serializer for ExactFloats<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    fn serialize_f32(self, number: f32) -> Result<S::Ok, S::Error> {
        match number.is_finite() && number.abs() != ROUNDED_TWICE {
            true => self.0.serialize_f32(number),
            false => self.serialize_f64(number.into()),
        }
    }

    fn serialize_f64(self, number: f64) -> Result<S::Ok, S::Error> {
        match number.is_finite() {
            true => self.0.serialize_f64(number),
            false => Err(ser::Error::custom(format!("JSON has no {number}; store such a float as text or as bits"))),
        }
    }

    pass_on! { plain:
        serialize_bool(it: bool), serialize_char(it: char), serialize_str(it: &str), serialize_bytes(it: &[u8]),
        serialize_i8(it: i8), serialize_i16(it: i16), serialize_i32(it: i32), serialize_i64(it: i64),
        serialize_u8(it: u8), serialize_u16(it: u16), serialize_u32(it: u32), serialize_u64(it: u64),
        serialize_i128(it: i128), serialize_u128(it: u128),
        serialize_none(), serialize_unit(), serialize_unit_struct(name: StaticName),
        serialize_unit_variant(name: StaticName, nth: u32, variant: StaticName)
    }
    pass_on! { wrappers:
        serialize_some(), serialize_newtype_struct(name: StaticName),
        serialize_newtype_variant(name: StaticName, nth: u32, variant: StaticName)
    }
    pass_on! { compounds:
        serialize_seq(len: Option<usize>) -> SerializeSeq,
        serialize_map(len: Option<usize>) -> SerializeMap,
        serialize_tuple(len: usize) -> SerializeTuple,
        serialize_struct(name: StaticName, len: usize) -> SerializeStruct,
        serialize_tuple_struct(name: StaticName, len: usize) -> SerializeTupleStruct,
        serialize_tuple_variant(name: StaticName, nth: u32, variant: StaticName, len: usize) -> SerializeTupleVariant,
        serialize_struct_variant(name: StaticName, nth: u32, variant: StaticName, len: usize) -> SerializeStructVariant
    }
}

pass_on! { parts:
    SerializeSeq { serialize_element() },
    SerializeMap { serialize_key(), serialize_value() },
    SerializeTuple { serialize_element() },
    SerializeStruct { serialize_field(name) },
    SerializeTupleStruct { serialize_field() },
    SerializeTupleVariant { serialize_field() },
    SerializeStructVariant { serialize_field(name) }
}
