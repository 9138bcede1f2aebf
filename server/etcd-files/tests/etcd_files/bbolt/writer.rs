//! The writer refuses what bbolt would refuse, and content that changes between the passes.

use std::io::{self, Write};

use kvd_etcd_files::bbolt::{Db, Layout, PageSize, Pass, WriteError};

use super::common::{Content, pass, written};

fn plan(
    content: impl FnOnce(&mut Pass<'_>) -> Result<(), WriteError>,
) -> Result<Layout, WriteError> {
    Layout::plan(PageSize::DEFAULT, content)
}

#[test]
fn invalid_content_is_refused() {
    let put = |keys: &[&[u8]]| {
        plan(|pass| {
            pass.bucket(b"bucket")?;
            keys.iter().try_for_each(|key| pass.put(key, b""))
        })
    };
    assert!(put(&[b"a", b"aa", b"b"]).is_ok());
    assert!(put(&[&[0; 32_768]]).is_ok());
    assert!(matches!(put(&[b""]), Err(WriteError::KeyLength(0))));
    assert!(matches!(put(&[&[0; 32_769]]), Err(WriteError::KeyLength(32_769))));
    assert!(matches!(put(&[b"b", b"a"]), Err(WriteError::Order)));
    assert!(matches!(put(&[b"a", b"a"]), Err(WriteError::Order)));
    assert!(matches!(plan(|pass| pass.put(b"a", b"")), Err(WriteError::NoBucket)));
    let names = |names: &[&[u8]]| plan(|pass| names.iter().try_for_each(|name| pass.bucket(name)));
    assert!(names(&[]).is_ok());
    assert!(matches!(names(&[b""]), Err(WriteError::KeyLength(0))));
    assert!(matches!(names(&[b"b", b"a"]), Err(WriteError::Order)));
    // A plan needs only the length.
    let value = |bytes| {
        plan(|pass| {
            pass.bucket(b"bucket")?;
            pass.put_with(b"a", bytes, |_page| unreachable!("a plan needs no values"))
        })
    };
    assert_eq!(value((1 << 31) - 2).expect("fits").size_bytes(), (1 << 31) + 5 * 4096);
    assert!(matches!(value((1 << 31) - 1), Err(WriteError::ValueLength(_))));
}

fn content(keys: u32, value: &[u8]) -> Content {
    let entries = (0..keys).map(|key| (key.to_be_bytes().to_vec(), value.to_vec())).collect();
    [(b"bucket".to_vec(), entries)].into()
}

#[test]
fn changed_content_leaves_an_invalid_file() {
    let planned = content(1_000, b"value");
    let layout = plan(|to| pass(&planned, to)).unwrap();
    let mut other_key = planned.clone();
    let entries = other_key.get_mut(&b"bucket"[..]).unwrap();
    entries.pop_last();
    entries.insert(vec![0xFF], b"value".to_vec());
    let other_name = [(b"BUCKET".to_vec(), planned[&b"bucket"[..]].clone())].into();
    let changed = [
        content(999, b"value"),
        content(1_001, b"value"),
        content(9_999, b"value"),
        content(1_000, b"longer"),
        Content::new(),
        other_key,
        other_name,
    ];
    for changed in changed {
        let mut file = Vec::new();
        let result = layout.write(&mut file, |to| pass(&changed, to));
        assert!(matches!(result, Err(WriteError::Changed)), "{result:?}");
        assert!((file.len() as u64) < layout.size_bytes());
        assert!(Db::open(&file[..]).is_err());
    }
    // Only lengths are planned.
    layout.write(&mut Vec::new(), |to| pass(&content(1_000, b"VALUE"), to)).unwrap();
}

#[test]
fn a_value_has_the_length_that_was_said() {
    let content = |pass: &mut Pass<'_>| {
        pass.bucket(b"bucket")?;
        pass.put_with(b"a", 3, |page| page.extend(b"four"))
    };
    let result = plan(content).unwrap().write(&mut Vec::new(), content);
    assert!(matches!(result, Err(WriteError::Changed)));
}

/// Takes some bytes and then fails, like a connection that is closed.
struct Closing(usize);

impl Write for Closing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 = self.0.checked_sub(bytes.len()).ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_failing_destination_ends_the_file() {
    let content = content(100_000, b"value");
    let layout = plan(|to| pass(&content, to)).unwrap();
    for bytes in [0, 1_000_000] {
        let result = layout.write(&mut Closing(bytes), |to| pass(&content, to));
        assert!(matches!(result, Err(WriteError::Io(_))), "{result:?}");
    }
}

/// Otherwise bbolt panics when it deletes keys.
#[test]
fn every_branch_has_two_children() {
    for keys in 1..150 {
        // A branch has room for few of these long keys.
        let key = |number: u32| [&number.to_be_bytes()[..], &[0; 900]].concat();
        let entries = (0..keys).map(|number| (key(number), vec![0; 2_500])).collect();
        let file = written(&[(b"bucket".to_vec(), entries)].into(), PageSize::DEFAULT);
        let mut branches = 0;
        // No page of this file continues another one.
        for page in file.chunks(PageSize::DEFAULT.bytes()).filter(|page| page[8..10] == [1, 0]) {
            branches += 1;
            assert!(u16::from_le_bytes([page[10], page[11]]) >= 2, "{keys}");
        }
        assert_eq!(branches > 0, keys > 1);
    }
}
