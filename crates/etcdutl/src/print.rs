//! Formats the output of `snapshot status` and `hashkv`, and writes to stdout.

use std::io::{self, Write as _};

pub use cli::print::Format;
use cli::print::table;
use gotext::json_writer::Object;
use gotext::size;

use crate::commands::hash_kv::HashKv;
use crate::commands::status::Status;
use crate::failure::{BAD_FEATURE, ERROR, Failure};
use crate::files::reason;
use crate::output::{OutputVersion, ascii_table};

/// Returns the format with this name.
pub fn format(name: &str) -> Result<Format, Failure> {
    Format::parse(name).ok_or_else(|| Failure::new(BAD_FEATURE, "unsupported output format"))
}

/// One output value, with its name in the fields, JSON and table formats.
struct Cell {
    field: &'static str,
    key: &'static str,
    heading: &'static str,
    /// The value in the simple and table formats.
    shown: String,
    /// The value in the fields and JSON formats. JSON quotes it if `is_text` is set.
    value: String,
    is_text: bool,
}

/// Formats the result of `snapshot status`.
pub fn status(format: Format, status: &Status) -> Result<String, Failure> {
    render(format, OutputVersion::V3_7, &status_cells(status, status.total_keys))
}

/// Formats the result of `snapshot status` as etcd 3.5 does: every record counts as a key, and there is no storage
/// version. `borders` selects only the style of a table.
pub fn status_of_3_5(format: Format, borders: OutputVersion, status: &Status) -> Result<String, Failure> {
    let [cells @ .., _version] = status_cells(status, status.total_records);
    render(format, borders, &cells)
}

fn status_cells(status: &Status, total_keys: usize) -> [Cell; 5] {
    let Status { hash, revision, total_bytes, version, .. } = status;
    let cell = |field, key, heading, shown: String, value: String| Cell {
        field,
        key,
        heading,
        shown,
        value,
        is_text: false,
    };
    [
        cell("Hash", "hash", "HASH", format!("{hash:x}"), hash.to_string()),
        cell("Revision", "revision", "REVISION", revision.to_string(), revision.to_string()),
        cell("Keys", "totalKey", "TOTAL KEYS", total_keys.to_string(), total_keys.to_string()),
        cell("Size", "totalSize", "TOTAL SIZE", size(*total_bytes), total_bytes.to_string()),
        Cell { is_text: true, ..cell("Version", "version", "VERSION", version.clone(), version.clone()) },
    ]
}

/// Formats the result of `hashkv`.
pub fn hash_kv(format: Format, hash: &HashKv) -> Result<String, Failure> {
    let cell = |field, key, heading, number: i64| Cell {
        field,
        key,
        heading,
        shown: number.to_string(),
        value: number.to_string(),
        is_text: false,
    };
    render(
        format,
        OutputVersion::V3_7,
        &[
            cell("Hash", "hash", "HASH", hash.hash.into()),
            cell("Hash revision", "hashRevision", "HASH REVISION", hash.hash_revision),
            cell("Compact revision", "compactRevision", "COMPACT REVISION", hash.compact_revision),
        ],
    )
}

fn render(format: Format, borders: OutputVersion, cells: &[Cell]) -> Result<String, Failure> {
    let shown = || cells.iter().map(|cell| cell.shown.clone()).collect::<Vec<_>>();
    Ok(match format {
        Format::Simple => shown().join(", ") + "\n",
        Format::Table => {
            let heading: Vec<_> = cells.iter().map(|cell| cell.heading).collect();
            match borders {
                OutputVersion::V3_5 => ascii_table(&heading, &[shown()]),
                OutputVersion::V3_7 => table(&heading, &[shown()]),
            }
        }
        Format::Fields => cells.iter().map(|cell| format!("\"{}\" : {}\n", cell.field, cell.value)).collect(),
        Format::Json => {
            let add = |object: Object, cell: &Cell| {
                if cell.is_text {
                    object.text(cell.key, &cell.value)
                } else {
                    object.raw(cell.key, &cell.value)
                }
            };
            cells.iter().fold(Object::new(), add).end() + "\n"
        }
        Format::Protobuf => {
            return Err(Failure::new(BAD_FEATURE, "protobuf not supported as output format"));
        }
    })
}

/// Writes to stdout, and exits if that fails.
pub fn write_stdout(text: &str) {
    crate::progress::clear();
    let mut stdout = std::io::stdout().lock();
    if let Err(error) = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        exit_on_output_error(&error);
    }
}

/// Writes a text that suggests commands, which then begin as this one was invoked.
pub fn write_advice(text: &str) {
    write_stdout(&crate::program::as_invoked(text));
}

/// Exits after a failed write to stdout. A closed pipe, as with `head`, is not reported as an error.
pub fn exit_on_output_error(error: &io::Error) -> ! {
    if error.kind() == io::ErrorKind::BrokenPipe {
        cli::signals::end_by_broken_pipe();
    }
    crate::progress::clear();
    eprintln!("Error: write stdout: {}", reason(error));
    std::process::exit(ERROR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_in_all_formats() {
        let found = Status {
            hash: 0x5c9b_5ffc,
            revision: 20,
            total_keys: 1,
            total_records: 9,
            total_bytes: 24_576,
            version: "3.7.0".into(),
        };
        let show = |format| status(format, &found).unwrap();
        assert_eq!(show(Format::Simple), "5c9b5ffc, 20, 1, 25 kB, 3.7.0\n");
        assert_eq!(
            show(Format::Json),
            "{\"hash\":1553686524,\"revision\":20,\"totalKey\":1,\"totalSize\":24576,\"version\":\"3.7.0\"}\n"
        );
        assert_eq!(
            show(Format::Fields),
            "\"Hash\" : 1553686524\n\"Revision\" : 20\n\"Keys\" : 1\n\"Size\" : 24576\n\"Version\" : 3.7.0\n"
        );
        assert_eq!(
            show(Format::Table),
            "\
┌──────────┬──────────┬────────────┬────────────┬─────────┐
│   HASH   │ REVISION │ TOTAL KEYS │ TOTAL SIZE │ VERSION │
├──────────┼──────────┼────────────┼────────────┼─────────┤
│ 5c9b5ffc │       20 │          1 │      25 kB │   3.7.0 │
└──────────┴──────────┴────────────┴────────────┴─────────┘
"
        );
        let refused = status(Format::Protobuf, &found).unwrap_err();
        assert_eq!(refused, Failure::new(4, "protobuf not supported as output format"));
    }

    #[test]
    fn a_hash_in_all_formats() {
        let found = HashKv { hash: 2_832_542_383, hash_revision: 20, compact_revision: -1 };
        let show = |format| hash_kv(format, &found).unwrap();
        assert_eq!(show(Format::Simple), "2832542383, 20, -1\n");
        assert_eq!(show(Format::Json), "{\"hash\":2832542383,\"hashRevision\":20,\"compactRevision\":-1}\n");
        assert_eq!(
            show(Format::Fields),
            "\"Hash\" : 2832542383\n\"Hash revision\" : 20\n\"Compact revision\" : -1\n"
        );
        assert!(show(Format::Table).contains("│    HASH    │ HASH REVISION │ COMPACT REVISION │"));
    }

    #[test]
    fn formats_have_names() {
        assert_eq!(format("table"), Ok(Format::Table));
        assert_eq!(format("yaml"), Err(Failure::new(4, "unsupported output format")));
    }
}
