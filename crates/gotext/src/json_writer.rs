//! Writes JSON like Go's `encoding/json`: without whitespace, and with the fields in the order in which they are added.
//!
//! Use it only for JSON that etcd defines. retcd's own reports use `serde_json`.

use std::fmt::{Display, Write as _};

use crate::json::{Escapes, write_json_string};

/// An object under construction. Values are encoded in place, because they can be large.
///
/// Field names are written without escapes, so they must not come from input.
#[derive(Debug)]
#[must_use]
pub struct Object {
    /// The output so far, which ends inside an object.
    out: String,
}

impl Default for Object {
    fn default() -> Self {
        Self::new()
    }
}

impl Object {
    /// Starts an empty object.
    pub fn new() -> Self {
        Self { out: "{".to_owned() }
    }

    /// Adds a field whose value is already JSON.
    pub fn raw(mut self, name: &str, value: impl Display) -> Self {
        if !self.out.ends_with('{') {
            self.out.push(',');
        }
        let _ = write!(self.out, "\"{name}\":{value}");
        self
    }

    /// Adds a value that is already JSON, if there is one.
    pub fn option(self, name: &str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.raw(name, value),
            None => self,
        }
    }

    /// Adds a string.
    pub fn text(mut self, name: &str, text: impl AsRef<str>) -> Self {
        self = self.raw(name, "");
        write_json_string(text.as_ref(), Escapes::Html, |piece| self.out.push_str(piece));
        self
    }

    /// Adds a string, unless it is empty.
    pub fn text_if_any(self, name: &str, text: &str) -> Self {
        if text.is_empty() { self } else { self.text(name, text) }
    }

    /// Adds a number, unless it is zero.
    pub fn number(self, name: &str, number: impl Into<i128>) -> Self {
        match number.into() {
            0 => self,
            number => self.raw(name, number),
        }
    }

    /// Adds a boolean, unless it is false.
    pub fn flag(self, name: &str, is_set: bool) -> Self {
        if is_set { self.raw(name, true) } else { self }
    }

    /// Adds an array of values that are already JSON, unless it is empty.
    pub fn list(self, name: &str, items: impl ExactSizeIterator<Item = String>) -> Self {
        if items.len() == 0 { self } else { self.raw(name, array(items)) }
    }

    /// Adds an object, if there is a value. `fill` adds its fields.
    pub fn object<T>(self, name: &str, value: Option<&T>, fill: fn(Self, &T) -> Self) -> Self {
        match value {
            Some(value) => Self { out: fill(self.raw(name, '{'), value).end() },
            None => self,
        }
    }

    /// Adds an array of objects, unless it is empty. `fill` adds the fields of each.
    pub fn objects<T>(mut self, name: &str, items: &[T], fill: fn(Self, &T) -> Self) -> Self {
        let Some((first, others)) = items.split_first() else { return self };
        self = fill(self.raw(name, "[{"), first);
        for item in others {
            self.out.push_str("},{");
            self = fill(self, item);
        }
        self.out.push_str("}]");
        self
    }

    /// Closes the object, and returns its JSON.
    pub fn end(self) -> String {
        self.out + "}"
    }
}

/// Formats an array of values that are already JSON.
pub fn array(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_keep_their_order_and_zero_values_are_omitted() {
        let item = |object: Object, number: &u64| object.number("n", *number);
        let object = Object::new()
            .text("z", "<{")
            .text("empty", "")
            .text_if_any("no text", "")
            .number("zero", 0)
            .flag("off", false)
            .list("no list", std::iter::empty())
            .list("list", ["1".to_owned(), "2".to_owned()].into_iter())
            .object("one", Some(&0), item)
            .objects("many", &[0, 5], item);

        let expected = r#"{"z":"\u003c{","empty":"","list":[1,2],"one":{},"many":[{},{"n":5}]}"#;
        assert_eq!(object.end(), expected);
        assert_eq!(Object::new().end(), "{}");
    }
}
