//! Pure: the JSON of a policy. Unlike `serde_json::Value`, it does not drop a repeated name, which
//! would drop a condition.

use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;

/// The error says what is wrong with the document.
pub(super) type Parsed<T> = Result<T, String>;
pub(super) type Fields = BTreeMap<String, Json>;

pub(super) enum Json {
    /// Also a number or a boolean, which a policy may write with or without quotes.
    Text(String),
    List(Vec<Json>),
    Object(Fields),
}

impl Json {
    /// `what` names the element in the error, here and below.
    pub(super) fn text(self, what: &str) -> Parsed<String> {
        match self {
            Json::Text(text) => Ok(text),
            _ => Err(format!("{what} must be a string")),
        }
    }

    /// Takes one value for a list of one.
    pub(super) fn list(self, what: &str) -> Parsed<Vec<Json>> {
        match self {
            Json::List(list) if list.is_empty() => Err(format!("{what} is empty")),
            Json::List(list) => Ok(list),
            one => Ok(vec![one]),
        }
    }

    pub(super) fn texts(self, what: &str) -> Parsed<Vec<String>> {
        self.list(what)?
            .into_iter()
            .map(|it| it.text(what))
            .collect()
    }

    pub(super) fn fields(self, what: &str) -> Parsed<Fields> {
        match self {
            Json::Object(fields) => Ok(fields),
            _ => Err(format!("{what} must be an object")),
        }
    }
}

/// Rejects the fields that remain after the known ones were taken.
pub(super) fn reject_rest(fields: &Fields) -> Parsed<()> {
    match fields.keys().next() {
        Some(name) => Err(format!("the element {name:?} is not supported")),
        None => Ok(()),
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Json, D::Error> {
        from.deserialize_any(AnyValue)
    }
}

struct AnyValue;

macro_rules! visit_as_text {
    ($($method:ident($type:ty))*) => {$(
        fn $method<E: Error>(self, value: $type) -> Result<Json, E> {
            Ok(Json::Text(value.to_string()))
        }
    )*};
}

impl<'de> Visitor<'de> for AnyValue {
    type Value = Json;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a string, a list or an object")
    }

    visit_as_text!(visit_str(&str) visit_bool(bool) visit_i64(i64) visit_u64(u64));

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Json, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Json::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Json, A::Error> {
        let mut fields = Fields::new();
        while let Some((name, value)) = entries.next_entry::<String, Json>()? {
            if fields.contains_key(&name) {
                return Err(A::Error::custom(format!("{name:?} occurs twice")));
            }
            fields.insert(name, value);
        }
        Ok(Json::Object(fields))
    }
}
