//! Compares what this program sends with the files of this folder, which have what the releases send.
//!
//! The tests of each crate that has messages between nodes include this file.

use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};

/// The highest cluster version that a release speaks. The name of a file ends with the version that brought
/// its messages.
const RELEASED_VERSION: u16 = 10;

fn path_of(file: &str) -> PathBuf {
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|root| root.join("cluster/tests/golden"));
    folders.find(|folder| folder.is_dir()).expect("tests run in the repository").join(file)
}

/// The bytes of each line in `file`.
#[allow(dead_code, reason = "only the tests of stored maps need it")]
pub(crate) fn recorded_bytes(file: &str) -> Vec<Vec<u8>> {
    let byte = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).unwrap(), 16).unwrap();
    let text = fs::read_to_string(path_of(file)).unwrap();
    text.lines().map(|line| line.as_bytes().chunks(2).map(byte).collect()).collect()
}

/// Asserts that each sample has the bytes of its line in `file`.
///
/// A line never changes, and a released version gets no further one. In a later version, samples behind the last line
/// are added to the file, and the test fails once.
#[track_caller]
pub(crate) fn assert_recorded<T: Debug>(file: &str, samples: &[T], write: impl Fn(&T, &mut Vec<u8>)) {
    let path = path_of(file);
    let line = |sample| {
        let mut bytes = Vec::new();
        write(sample, &mut bytes);
        bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>()
    };
    let (written, recorded) = (Vec::from_iter(samples.iter().map(line)), fs::read_to_string(&path).unwrap_or_default());
    for ((ours, theirs), sample) in written.iter().zip(recorded.lines()).zip(samples) {
        assert_eq!(ours, theirs, "{file}: nodes of a release expect other bytes for {sample:?}; mend the code");
    }
    assert!(written.len() >= recorded.lines().count(), "{file}: a sample is gone");
    if written.len() > recorded.lines().count() {
        let version = file.rsplit(['-', '.']).nth(1).and_then(|number| number.parse::<u16>().ok());
        assert!(
            version > Some(RELEASED_VERSION),
            "{file}: version {RELEASED_VERSION} is released, so new messages need a later cluster version and a file \
             of that version. The samples are\n{}",
            written.join("\n")
        );
        fs::write(&path, written.join("\n") + "\n").expect("the file can be written");
        panic!("{file} has new lines. Commit them if no node of a release gets these messages, or if it drops them");
    }
}

/// Asserts that each pattern has a sample. It compiles only if the patterns cover all variants.
macro_rules! assert_each_variant {
    ($samples:expr, $($pattern:pat),+ $(,)?) => {{
        let samples = Vec::from_iter($samples);
        for sample in &samples {
            match sample {
                $($pattern => {})+
            }
        }
        $(assert!(samples.iter().any(|sample| matches!(sample, $pattern)), "no sample of {}", stringify!($pattern));)+
    }};
}
pub(crate) use assert_each_variant;
