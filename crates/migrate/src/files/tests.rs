//! Reads files from our own encoder, whole and damaged.

use std::io::Cursor;

use trefoil_commands::rdb::{Flavor, Value};

use super::*;
use crate::error::Fault;

const TRANSACTION: &[u8] =
    b"*1\r\n$5\r\nMULTI\r\n*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n*1\r\n$4\r\nEXEC\r\n";

fn rdb(value_lens: &[usize]) -> Vec<u8> {
    let mut writer = RdbWriter::new(Cursor::new(Vec::new()), Flavor::Valkey).unwrap();
    for (db, &len) in (0..).zip(value_lens) {
        let value = &Value::String(vec![db; len].into());
        writer.key(Entry { db, key: b"key", value, deadline: Some(7) }).unwrap();
    }
    writer.finish().unwrap().into_inner()
}

fn count_events(bytes: &[u8]) -> Result<usize, (u64, Fault)> {
    let mut count = 0;
    read(bytes, bytes.len() as u64, &mut |_, _| {
        count += 1;
        Ok(())
    })?;
    Ok(count)
}

#[test]
fn the_checksum_holds_wherever_a_read_ends() {
    for len in (256 << 10) - 60..256 << 10 {
        assert_eq!(count_events(&rdb(&[len, 0])).unwrap(), 2);
    }
    assert_eq!(count_events(&[&rdb(&[5, 3 << 20, 5]), TRANSACTION].concat()).unwrap(), 4);
}

#[test]
fn every_truncation_is_refused_at_an_earlier_offset() {
    for file in [&rdb(&[3, 100]), TRANSACTION] {
        for len in 1..file.len() {
            assert!(count_events(&file[..len]).unwrap_err().0 <= len as u64);
        }
    }
}

#[test]
fn every_flipped_bit_of_an_rdb_is_refused() {
    let file = rdb(&[3, 20]);
    for bit in 0..file.len() * 8 {
        let mut damaged = file.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(count_events(&damaged).is_err(), "bit {bit}");
    }
}

#[test]
fn module_data_stops_an_import_only_if_a_key_holds_it() {
    // A module's id, an integer and the end of its fields.
    let data = [&[0x81][..], &[0x45; 8], &[2, 2, 0]].concat();
    for (start, is_accepted) in [(&[247][..], true), (&[7, 1, b'k'][..], false)] {
        let file = [b"REDIS0011", start, &data, &[255], &[0; 8]].concat();
        let mut skips = crate::Skips::configured(&trefoil_config::settings::Settings::default());
        let result = read(&file[..], file.len() as u64, &mut |event, _| skips.leave_out(event));
        assert_eq!((result.is_ok(), skips.count), (is_accepted, is_accepted.into()));
    }
}

#[test]
fn declared_lengths_are_not_allocated() {
    for form in [0, 1, 2, 4, 5, 14, 15, 18, 21, 28] {
        let file = [&b"REDIS0011"[..], &[form, 1, b'k', 0x81], &[0x7f; 8]].concat();
        assert!(matches!(count_events(&file), Err((9, Fault::Truncated))), "form {form}");
    }
    assert!(matches!(count_events(b"*2000000000\r\n$2000000000\r\n"), Err((0, Fault::Truncated))));
}

#[test]
fn a_manifest_lists_files_in_its_own_directory() {
    let text =
        b"file \"a b\" seq 2 type i startoffset 0\nfile old seq 1 type h\nfile base seq 2 type b\n";
    assert_eq!(parse_manifest(text).unwrap(), ["base", "a b"].map(std::path::PathBuf::from));
    for text in ["", "file ../a seq 1 type b\n", "file a seq 1 type b", "file a seq 1\n"] {
        assert!(parse_manifest(text.as_bytes()).is_err(), "{text}");
    }
}
