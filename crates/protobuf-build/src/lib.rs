//! Generates the message types of the `raft` crate without `protoc`.
//!
//! The published `protobuf-build` accepts only protoc 3.x, and bundles none for some platforms. The workspace patches it
//! with this crate, which has only the calls that the build script of `raft-proto` 0.7 makes.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// The generator's reader for enum fields. It would turn an unknown kind of membership change into "add a voter".
const LENIENT_READER: &str = "::protobuf::rt::read_proto3_enum_with_unknown_fields_into";

/// `raft` relies on an error for an unknown value.
const STRICT_READER: &str = "
fn read_known_enum<E: ::protobuf::ProtobufEnum>(
    wire_type: ::protobuf::wire_format::WireType,
    input: &mut ::protobuf::CodedInputStream<'_>,
    field: &mut E,
    _number: u32,
    _unknown: &mut ::protobuf::UnknownFields,
) -> ::protobuf::ProtobufResult<()> {
    match wire_type {
        ::protobuf::wire_format::WireTypeVarint => input.read_enum().map(|value| *field = value),
        other => Err(::protobuf::rt::unexpected_wire_type(other)),
    }
}
";

/// Collects `.proto` files, and writes their Rust modules to `$OUT_DIR/protos`. Errors panic, which fails the build.
#[derive(Default)]
pub struct Builder {
    inputs: Vec<PathBuf>,
    includes: Vec<PathBuf>,
}

impl Builder {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds all files of a directory.
    pub fn search_dir_for_protos(&mut self, directory: &str) -> &mut Self {
        let entries = fs::read_dir(directory).expect("list the .proto files");
        self.inputs.extend(entries.map(|entry| entry.expect("list the .proto files").path()));
        self
    }

    /// Adds directories in which imports are searched.
    pub fn includes(&mut self, directories: &[String]) -> &mut Self {
        self.includes.extend(directories.iter().map(PathBuf::from));
        self
    }

    /// Changes nothing, because the parser has these files built in.
    pub fn include_google_protos(&mut self) -> &mut Self {
        self
    }

    /// Writes one module for each file, and a `mod.rs` that declares them.
    pub fn generate(&self) {
        let output = Path::new(&env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR")).join("protos");
        fs::create_dir_all(&output).expect("create the output directory");

        protobuf_codegen_pure::Codegen::new()
            .out_dir(&output)
            .includes(&self.includes)
            .inputs(&self.inputs)
            .run()
            .expect("generate the message types");

        let mut declarations = String::new();
        for input in &self.inputs {
            let name = input.file_stem().expect("a directory entry has a name").display();
            refuse_unknown_enum_values(&output.join(format!("{name}.rs")));
            declarations += &format!("pub mod {name};\n");
        }
        fs::write(output.join("mod.rs"), declarations).expect("write mod.rs");
    }
}

fn refuse_unknown_enum_values(module: &Path) {
    let code = fs::read_to_string(module).expect("read the generated module");
    assert!(code.contains(LENIENT_READER), "the generator reads enum fields in an unknown way");

    let code = code.replace(LENIENT_READER, "read_known_enum") + STRICT_READER;
    fs::write(module, code).expect("write the generated module");
}
