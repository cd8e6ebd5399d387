//! A safe wrapper around libyaml's parser, which yields events with their line numbers.
//!
//! etcd's YAML parser is a port of libyaml, so both accept the same input and give the same error messages.
//!
//! `libyaml-safer` would need no `unsafe` code, but its release 0.3.0 panics on some input, such as a valid file that
//! ends in a block scalar without a final newline.

use std::ffi::CStr;
use std::marker::PhantomData;
use std::mem::MaybeUninit;
use std::ptr::NonNull;

use unsafe_libyaml_norway as unsafe_yaml;

/// One event of a YAML stream.
#[derive(Debug, PartialEq)]
pub(super) enum Event {
    /// The start of the stream or the end of a document.
    Boundary,
    /// The start of a document, with or without `---`.
    Document {
        is_marked: bool,
    },
    StreamEnd,
    Alias(String),
    Scalar(Scalar),
    List(Anchor),
    ListEnd,
    Map(Anchor),
    MapEnd,
}

pub(super) type Anchor = Option<String>;

#[derive(Debug, PartialEq)]
pub(super) struct Scalar {
    pub text: String,
    pub anchor: Anchor,
    /// The explicit tag, such as `!!str`.
    pub tag: Option<String>,
    /// Whether the scalar is unquoted, so that its type is resolved from its text.
    pub is_plain: bool,
}

/// A YAML syntax error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SyntaxError {
    /// The line number, starting at 1.
    pub line: usize,
    pub problem: String,
    /// The construct that libyaml was parsing, and the line where it began.
    pub context: Option<(String, usize)>,
}

pub(super) struct Events<'t> {
    parser: NonNull<unsafe_yaml::yaml_parser_t>,
    text: PhantomData<&'t str>,
}

impl<'t> Events<'t> {
    pub fn of(text: &'t str) -> Self {
        let place = Box::new(MaybeUninit::<unsafe_yaml::yaml_parser_t>::uninit());
        let parser = NonNull::from(Box::leak(place)).cast::<unsafe_yaml::yaml_parser_t>();
        // SAFETY: the parser is self-referential, so it stays in its box until it is deleted. The text outlives the
        // parser.
        unsafe {
            let made = unsafe_yaml::yaml_parser_initialize(parser.as_ptr());
            assert!(made.ok, "libyaml initialization fails only if memory is exhausted");
            unsafe_yaml::yaml_parser_set_encoding(parser.as_ptr(), unsafe_yaml::YAML_UTF8_ENCODING);
            unsafe_yaml::yaml_parser_set_input_string(parser.as_ptr(), text.as_ptr(), text.len() as u64);
        }
        Self { parser, text: PhantomData }
    }

    /// Returns the next event and its line number, starting at 1. Must not be called again after an error.
    pub fn next(&mut self) -> Result<(Event, usize), SyntaxError> {
        let mut event = MaybeUninit::<unsafe_yaml::yaml_event_t>::uninit();
        // SAFETY: the parser is initialized. It initializes the event unless it fails, and the data that the event
        // points to stays valid until the event is deleted.
        unsafe {
            if unsafe_yaml::yaml_parser_parse(self.parser.as_ptr(), event.as_mut_ptr()).fail {
                return Err(self.fault());
            }
            let mut event = event.assume_init();
            let own = read(&event);
            let line = event.start_mark.line as usize + 1;
            unsafe_yaml::yaml_event_delete(&raw mut event);
            Ok((own, line))
        }
    }

    fn fault(&self) -> SyntaxError {
        // SAFETY: the parser is initialized, and its error strings are NUL-terminated constants.
        unsafe {
            let parser = self.parser.as_ref();
            let text = |start: *const i8| {
                let start = NonNull::new(start.cast_mut())?;
                Some(CStr::from_ptr(start.as_ptr().cast()).to_string_lossy().into_owned())
            };
            let context =
                text(parser.context).map(|context| (context, parser.context_mark.line as usize + 1));
            let problem = text(parser.problem).unwrap_or_else(|| "unknown problem".to_owned());
            SyntaxError { line: parser.problem_mark.line as usize + 1, problem, context }
        }
    }
}

impl Drop for Events<'_> {
    fn drop(&mut self) {
        // SAFETY: `of` initialized the parser and leaked its box. Neither is used after this.
        unsafe {
            unsafe_yaml::yaml_parser_delete(self.parser.as_ptr());
            drop(Box::from_raw(self.parser.cast::<MaybeUninit<unsafe_yaml::yaml_parser_t>>().as_ptr()));
        }
    }
}

/// # Safety
/// The event must have been produced by the parser and not yet deleted.
unsafe fn read(event: &unsafe_yaml::yaml_event_t) -> Event {
    // SAFETY: `type_` identifies the initialized member of the union. Names are NUL-terminated, and values have a
    // length.
    unsafe {
        let name = |start: *const u8| {
            (!start.is_null()).then(|| CStr::from_ptr(start.cast()).to_string_lossy().into_owned())
        };
        match event.type_ {
            unsafe_yaml::YAML_DOCUMENT_START_EVENT => {
                Event::Document { is_marked: !event.data.document_start.implicit }
            }
            unsafe_yaml::YAML_STREAM_END_EVENT => Event::StreamEnd,
            unsafe_yaml::YAML_ALIAS_EVENT => Event::Alias(name(event.data.alias.anchor).unwrap_or_default()),
            unsafe_yaml::YAML_SCALAR_EVENT => {
                let scalar = &event.data.scalar;
                let bytes = std::slice::from_raw_parts(scalar.value, scalar.length as usize);
                Event::Scalar(Scalar {
                    text: String::from_utf8_lossy(bytes).into_owned(),
                    anchor: name(scalar.anchor),
                    tag: name(scalar.tag),
                    is_plain: scalar.plain_implicit,
                })
            }
            unsafe_yaml::YAML_SEQUENCE_START_EVENT => Event::List(name(event.data.sequence_start.anchor)),
            unsafe_yaml::YAML_SEQUENCE_END_EVENT => Event::ListEnd,
            unsafe_yaml::YAML_MAPPING_START_EVENT => Event::Map(name(event.data.mapping_start.anchor)),
            unsafe_yaml::YAML_MAPPING_END_EVENT => Event::MapEnd,
            _ => Event::Boundary,
        }
    }
}
