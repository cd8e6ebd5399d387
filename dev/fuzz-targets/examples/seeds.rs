//! Writes a target's seeds and regression inputs into a directory, as the fuzzer's initial corpus.
//!
//! ```text
//! seeds                        prints the names of all targets
//! seeds <target> <directory>
//! ```

use std::path::Path;

use fuzz_targets::TARGETS;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [name, directory] = &arguments[..] else {
        TARGETS.iter().for_each(|target| println!("{}", target.name));
        return Ok(());
    };
    let target = TARGETS.iter().find(|target| target.name == name).ok_or("unknown target")?;
    std::fs::create_dir_all(directory)?;
    for (seed, bytes) in (target.seeds)() {
        std::fs::write(Path::new(directory).join(format!("seed-{seed}")), bytes)?;
    }
    let finds = Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions").join(name);
    for find in std::fs::read_dir(finds).into_iter().flatten() {
        let find = find?;
        std::fs::copy(find.path(), Path::new(directory).join(find.file_name()))?;
    }
    Ok(())
}
