//! Generates a value of any message type, visiting every enum variant in turn.

use serde::de::value::{Error, U32Deserializer};
use serde::de::{DeserializeSeed, Deserializer, EnumAccess, SeqAccess, VariantAccess, Visitor};
use std::collections::BTreeMap;

/// A deserializer without input. Numbers differ from field to field, so that two swapped fields change the decoded value.
#[derive(Default)]
pub struct Sampler {
    /// Field and variant indices from the root to the current value. Renaming does not change them.
    path: String,
    /// How often the enum at each path was visited.
    visits: BTreeMap<String, usize>,
    number: u8,
    /// Paths of the variants in the current sample.
    variants: Vec<String>,
}

impl Sampler {
    /// The next sample and the paths of its variants.
    pub fn next<T: serde::de::DeserializeOwned>(&mut self) -> (T, Vec<String>) {
        (self.number, self.variants) = (0, vec![".".into()]);
        let value = T::deserialize(&mut *self).expect("the sampler supports every type that messages use");
        (value, std::mem::take(&mut self.variants))
    }
    fn number(&mut self) -> u8 {
        self.number = self.number % 100 + 1;
        self.number
    }
    fn below<T>(&mut self, step: String, f: impl FnOnce(&mut Self) -> T) -> T {
        let len = self.path.len();
        self.path += &step;
        let value = f(self);
        self.path.truncate(len);
        value
    }
}

/// Each number needs the full width of its type, so that a narrower field cannot decode it.
macro_rules! numbers {
    ($($method:ident $visit:ident $type:ty),*) => {$(
        fn $method<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
            v.$visit(<$type>::MAX - self.number() as $type)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Sampler {
    type Error = Error;
    numbers!(deserialize_u8 visit_u8 u8, deserialize_u16 visit_u16 u16, deserialize_u32 visit_u32 u32,
        deserialize_u64 visit_u64 u64, deserialize_u128 visit_u128 u128, deserialize_i32 visit_i32 i32,
        deserialize_i64 visit_i64 i64, deserialize_i8 visit_i8 i8);
    serde::forward_to_deserialize_any!(i16 f32 f64 char unit unit_struct map identifier ignored_any);

    fn is_human_readable(&self) -> bool {
        false
    }
    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(serde::de::Error::custom(format!("unsupported type at {}", self.path)))
    }
    fn deserialize_bool<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
        v.visit_bool(self.number() % 2 == 1)
    }
    fn deserialize_str<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
        v.visit_string(format!("s{}", self.number()))
    }
    fn deserialize_string<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
        self.deserialize_str(v)
    }
    fn deserialize_bytes<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
        v.visit_byte_buf(vec![self.number()])
    }
    fn deserialize_byte_buf<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(v)
    }
    fn deserialize_option<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
        v.visit_some(self)
    }
    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, v: V) -> Result<V::Value, Error> {
        v.visit_newtype_struct(self)
    }
    fn deserialize_seq<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(1, v)
    }
    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, v: V) -> Result<V::Value, Error> {
        v.visit_seq(Fields(self, 0..len))
    }
    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, len: usize, v: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, v)
    }
    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, fields: &[&str], v: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), v)
    }
    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, variants: &[&str], v: V) -> Result<V::Value, Error> {
        let visits = self.visits.entry(self.path.clone()).or_default();
        let index = *visits % variants.len();
        *visits += 1;
        self.below(format!("/{index}"), |sampler| {
            sampler.variants.push(sampler.path.clone());
            v.visit_enum(Variant(sampler, index as u32))
        })
    }
}

struct Fields<'a>(&'a mut Sampler, std::ops::Range<usize>);

impl<'de> SeqAccess<'de> for Fields<'_> {
    type Error = Error;
    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        self.1.next().map(|index| self.0.below(format!(".{index}"), |sampler| seed.deserialize(sampler))).transpose()
    }
}

struct Variant<'a>(&'a mut Sampler, u32);

impl<'de> EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;
    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<(T::Value, Self), Error> {
        Ok((seed.deserialize(U32Deserializer::new(self.1))?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_> {
    type Error = Error;
    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }
    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.0)
    }
    fn tuple_variant<V: Visitor<'de>>(self, len: usize, v: V) -> Result<V::Value, Error> {
        self.0.deserialize_tuple(len, v)
    }
    fn struct_variant<V: Visitor<'de>>(self, fields: &[&str], v: V) -> Result<V::Value, Error> {
        self.0.deserialize_tuple(fields.len(), v)
    }
}
