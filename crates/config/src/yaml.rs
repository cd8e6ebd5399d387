//! Parses a YAML document into a tree of nodes with line numbers.
//!
//! Plain scalars (`yes` is true, `0644` is 420) and merge keys (`<<`) are resolved as in etcd's parser, which
//! implements YAML 1.1. Each scalar also keeps its original text, for settings that take a string.
//!
//! Content that follows the document without `---` is an error, whereas etcd silently ignores it. This happens when the
//! first key of a file is indented further than the others.
//!
//! A serde-based parser is not used, because a value must have the same type as in etcd, and each error needs its line.
//!
//! **Source**: behaviour of `go.yaml.in/yaml/v2`.

mod events;

use std::collections::HashMap;

use events::{Anchor, Event, Events, Scalar};
use gotext::{parse_int, parse_uint};

pub(super) use events::SyntaxError;

/// The maximum nesting depth of sequences and mappings.
const MAX_DEPTH: usize = 100;
/// The maximum number of nodes in a document, counting each expansion of an alias.
const MAX_NODES: usize = 100_000;

/// A YAML value and its position.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Node {
    /// The line number, starting at 1.
    pub line: usize,
    /// Whether the node defines an anchor (`&name`).
    pub has_anchor: bool,
    pub value: Value,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    Null,
    /// A scalar: its original text and its resolved type.
    Scalar(String, ScalarType),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ScalarType {
    Text,
    Bool(bool),
    Integer(i128),
    Decimal,
}

/// A key and its value. A mapping may contain duplicate keys.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub key: String,
    /// The line number of the key.
    pub line: usize,
    /// Whether the entry was merged in with `<<`.
    pub is_merged: bool,
    pub node: Node,
}

/// The first non-empty document of a stream.
#[derive(Debug, PartialEq)]
pub(super) struct Document {
    pub root: Node,
    /// The line of the `---` that starts a further document, which is ignored.
    pub ignored_from: Option<usize>,
}

pub(super) fn parse(text: &str) -> Result<Document, SyntaxError> {
    let mut builder = Builder { events: Events::of(text), anchors: HashMap::new(), nodes: 0 };
    let mut root = Node { line: 1, has_anchor: false, value: Value::Null };
    loop {
        match builder.events.next() {
            Ok((Event::StreamEnd, _)) => return Ok(Document { root, ignored_from: None }),
            Ok((Event::Document { .. }, line)) if root.value != Value::Null => {
                return Ok(Document { root, ignored_from: Some(line) });
            }
            Ok((Event::Document { .. }, _)) => root = builder.node(0)?,
            Ok(_) => {}
            Err(fault) => return Err(fault),
        }
    }
}

struct Builder<'t> {
    events: Events<'t>,
    anchors: HashMap<String, Node>,
    nodes: usize,
}

fn fault(line: usize, problem: impl Into<String>) -> SyntaxError {
    SyntaxError { line, problem: problem.into(), context: None }
}

impl Builder<'_> {
    fn node(&mut self, depth: usize) -> Result<Node, SyntaxError> {
        let (event, line) = self.events.next()?;
        self.node_of(event, line, depth)
    }

    fn node_of(&mut self, event: Event, line: usize, depth: usize) -> Result<Node, SyntaxError> {
        self.count(1, line)?;
        if depth > MAX_DEPTH {
            return Err(fault(line, "lists and mappings are nested too deeply"));
        }
        let (anchor, value) = match event {
            Event::Alias(name) => return self.repeat(&name, line),
            Event::Scalar(scalar) => scalar_value(scalar),
            Event::List(anchor) => (anchor, Value::List(self.list(depth)?)),
            Event::Map(anchor) => (anchor, Value::Map(self.map(depth)?)),
            _ => (None, Value::Null),
        };
        let node = Node { line, has_anchor: anchor.is_some(), value };
        if let Some(name) = anchor {
            self.anchors.insert(name, node.clone());
        }
        Ok(node)
    }

    fn count(&mut self, nodes: usize, line: usize) -> Result<(), SyntaxError> {
        self.nodes += nodes;
        match self.nodes > MAX_NODES {
            true => Err(fault(line, "the document is too large")),
            false => Ok(()),
        }
    }

    fn repeat(&mut self, name: &str, line: usize) -> Result<Node, SyntaxError> {
        let Some(node) = self.anchors.get(name) else {
            return Err(fault(line, format!("unknown anchor '{name}' referenced")));
        };
        let node = Node { has_anchor: false, ..node.clone() };
        self.count(size(&node), line)?;
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Vec<Node>, SyntaxError> {
        let mut items = Vec::new();
        loop {
            match self.events.next()? {
                (Event::ListEnd, _) => return Ok(items),
                (event, line) => items.push(self.node_of(event, line, depth + 1)?),
            }
        }
    }

    fn map(&mut self, depth: usize) -> Result<Vec<Entry>, SyntaxError> {
        let mut entries = Vec::new();
        loop {
            let (event, line) = self.events.next()?;
            let is_merge = match &event {
                Event::MapEnd => return Ok(entries),
                Event::Scalar(key) => key.text == "<<" && key.is_plain,
                _ => false,
            };
            let key = self.node_of(event, line, depth + 1)?;
            let node = self.node(depth + 1)?;
            if is_merge {
                merge(&mut entries, node)?;
                continue;
            }
            let key = match key.value {
                Value::Null => String::new(),
                Value::Scalar(word, _) => word,
                Value::List(_) | Value::Map(_) => return Err(fault(line, "a key must be a string")),
            };
            entries.push(Entry { key, line, is_merged: false, node });
        }
    }
}

fn size(node: &Node) -> usize {
    match &node.value {
        Value::Null | Value::Scalar(..) => 1,
        Value::List(items) => 1 + items.iter().map(size).sum::<usize>(),
        Value::Map(entries) => 1 + entries.iter().map(|entry| size(&entry.node)).sum::<usize>(),
    }
}

/// Expands a merge key (`<<`), whose value is a mapping or a sequence of mappings. Earlier mappings take precedence.
fn merge(entries: &mut Vec<Entry>, node: Node) -> Result<(), SyntaxError> {
    let (line, blocks) = match node {
        Node { line, value: Value::List(blocks), .. } => (line, blocks),
        block => (block.line, vec![block]),
    };
    for block in blocks.into_iter().rev() {
        let Value::Map(block) = block.value else {
            return Err(fault(line, "map merge requires map or sequence of maps as the value"));
        };
        entries.extend(block.into_iter().map(|entry| Entry { is_merged: true, ..entry }));
    }
    Ok(())
}

fn scalar_value(scalar: Scalar) -> (Anchor, Value) {
    let Scalar { text, anchor, tag, is_plain } = scalar;
    let is_typed = match tag.as_deref().and_then(|tag| tag.strip_prefix("tag:yaml.org,2002:")) {
        Some(tag) => matches!(tag, "bool" | "int" | "float" | "null"),
        None => is_plain,
    };
    let value = match is_typed {
        true if matches!(text.as_str(), "" | "~" | "null" | "Null" | "NULL") => Value::Null,
        true => {
            let scalar_type = scalar_type(&text);
            Value::Scalar(text, scalar_type)
        }
        false => Value::Scalar(text, ScalarType::Text),
    };
    (anchor, value)
}

/// Returns the boolean that `word` spells in YAML 1.1, such as `true` for `yes`, or `None` if it spells no boolean.
/// Unlike YAML itself, this also applies to a value that was quoted in the file.
pub(super) fn parse_boolean(word: &str) -> Option<bool> {
    match scalar_type(word) {
        ScalarType::Bool(on) => Some(on),
        _ => None,
    }
}

fn scalar_type(word: &str) -> ScalarType {
    match word {
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            ScalarType::Bool(true)
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            ScalarType::Bool(false)
        }
        word if word.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) => {
            number(word)
        }
        _ => ScalarType::Text,
    }
}

/// Resolves a number. Integers may be written as `100`, `1_000`, `0644`, `0x10` or `1e2`.
fn number(word: &str) -> ScalarType {
    let digits = word.replace('_', "");
    if let Ok(whole) = parse_int(&digits).map(i128::from).or_else(|_| parse_uint(&digits, 64).map(i128::from))
    {
        return ScalarType::Integer(whole);
    }
    let is_decimal = digits.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    match digits.parse::<f64>() {
        Ok(number) if is_decimal && number.fract() == 0.0 && number.abs() < 1e19 => {
            ScalarType::Integer(number as i128)
        }
        Ok(_) if is_decimal => ScalarType::Decimal,
        _ => ScalarType::Text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Formats a node on one line. Merged keys are prefixed with `=`, and scalars other than strings are followed by
    /// their type.
    fn shown(node: &Node) -> String {
        match &node.value {
            Value::Null => "null".to_owned(),
            Value::Scalar(word, ScalarType::Text) => word.clone(),
            Value::Scalar(word, scalar_type) => format!("{word}:{scalar_type:?}"),
            Value::List(items) => format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(" ")),
            Value::Map(entries) => {
                let entry = |entry: &Entry| {
                    format!("{}{} {}", if entry.is_merged { "=" } else { "" }, entry.key, shown(&entry.node))
                };
                format!("{{{}}}", entries.iter().map(entry).collect::<Vec<_>>().join(", "))
            }
        }
    }

    #[track_caller]
    fn check(text: &str, want: &str) {
        assert_eq!(parse(text).map(|document| shown(&document.root)), Ok(want.to_owned()), "{text}");
    }

    #[test]
    fn words_mean_what_yaml_1_1_says() {
        check("", "null");
        check("# nothing\n", "null");
        check(
            "[a, yes, 'yes', ~, '', \"5\", !!str 5, !!int '5']",
            "[a yes:Bool(true) yes null  5 5 5:Integer(5)]",
        );
        for (word, want) in [
            ("100", Some(100)),
            ("1e2", Some(100)),
            ("1_000", Some(1000)),
            ("0644", Some(420)),
            ("08", Some(8)),
            ("0x10", Some(16)),
            ("0b11", Some(3)),
            ("-0", Some(0)),
            ("18446744073709551615", Some(u64::MAX.into())),
            ("1.5", None),
            ("99999999999999999999", None),
            ("-", None),
            ("1h", None),
            ("10.0.0.1", None),
            ("2001-01-01", None),
        ] {
            let whole = match scalar_type(word) {
                ScalarType::Integer(whole) => Some(whole),
                _ => None,
            };
            assert_eq!(whole, want, "{word}");
        }
    }

    #[test]
    fn merged_keys_stand_where_the_merge_stands() {
        check(
            "a: &x {k: 1}\nb:\n  <<: *x\n  l: 2\n",
            "{a {k 1:Integer(1)}, b {=k 1:Integer(1), l 2:Integer(2)}}",
        );
        check("a: {<<: [{k: u}, {k: v, l: w}]}", "{a {=k v, =l w, =k u}}");
        check("'<<': x", "{<< x}");
        assert_eq!(
            parse("a: 1\n<<: b\n").unwrap_err(),
            fault(2, "map merge requires map or sequence of maps as the value")
        );
    }

    #[test]
    fn one_document_is_read_and_nothing_is_lost_behind_it() {
        let ignored = |text| parse(text).map(|document| (shown(&document.root), document.ignored_from));
        assert_eq!(ignored("a: b\n---\na: c\n"), Ok(("{a b}".to_owned(), Some(2))));
        assert_eq!(ignored("---\n# first\n---\na: c\n...\n"), Ok(("{a c}".to_owned(), None)));
        for (text, line) in [(" a: b\nc: d\n", 2), ("{\"a\": 1}\nb: c\n", 2), ("# x\n   a: b\n\n  c: d", 4)] {
            let fault = parse(text).unwrap_err();
            assert_eq!(
                (fault.line, fault.problem.as_str()),
                (line, "did not find expected <document start>")
            );
        }
    }

    #[test]
    fn faults_name_their_line() {
        for (text, line, problem) in [
            ("a: b: c\n", 1, "mapping values are not allowed in this context"),
            ("name: x\n\tdata: y\n", 2, "found a tab character that violates indentation"),
            ("a: b\nname: [a\n", 3, "did not find expected ',' or ']'"),
            ("a: b\nb: *x\n", 2, "unknown anchor 'x' referenced"),
            ("a: &x [*x]\n", 1, "unknown anchor 'x' referenced"),
            ("a: b\n[c]: d\n", 2, "a key must be a string"),
        ] {
            let fault = parse(text).unwrap_err();
            assert_eq!((fault.line, fault.problem.as_str()), (line, problem), "{text}");
        }
    }

    #[test]
    fn excessive_expansion_and_nesting_are_rejected() {
        let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..9 {
            let below = format!("*a{}, ", level - 1).repeat(10);
            bomb.push_str(&format!("a{level}: &a{level} [{below}]\n"));
        }
        assert_eq!(parse(&bomb).unwrap_err().problem, "the document is too large");
        assert_eq!(parse(&"[".repeat(500)).unwrap_err().problem, "lists and mappings are nested too deeply");
    }
}
