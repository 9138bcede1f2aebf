//! Certificates that a parser may read only in part, or in another way than Go.

use super::{
    BASIC_CONSTRAINTS, NAME_CONSTRAINTS, NAMES, NULL, ROOT, alice, host, long_oid, many_extensions,
    oid, root,
};
use crate::testing::{Draft, common_name, sequence, value, verify};
use crate::{Cause, Certificate, Refusal, Source, Warning};

/// The last numbers of extensions.
const KEY_USAGE: u8 = 15;
const PURPOSES: u8 = 37;

fn judge(draft: &Draft) -> Result<(Certificate, Vec<Warning>), Refusal> {
    verify(&[draft.signed_by(ROOT)], &[root()], None)
}

#[test]
fn a_name_is_read_whole_or_refused() {
    let (root_part, alice_part) = (common_name(12, b"root"), common_name(12, b"alice"));
    let attribute = |text: &[u8]| sequence([oid(&[0x55, 4, 3]), value(12, [text])]);
    let set = |parts: &[&[u8]]| value(0x31, parts);
    for parts in [
        vec![root_part.clone(), set(&[]), alice_part.clone()],
        vec![root_part.clone(), NULL.to_vec(), alice_part.clone()],
        vec![set(&[&attribute(b"root"), NULL, &attribute(b"alice")])],
        vec![set(&[&sequence([oid(&[0x55, 4, 3]), value(12, [b"root"]), attribute(b"alice")])])],
        // The number of the common name, with a leading zero, and with the tag of a string.
        vec![root_part.clone(), set(&[&sequence([oid(&[0x55, 4, 0x80, 3]), value(12, [b"a"])])])],
        vec![alice_part, set(&[&sequence([value(4, [[0x55, 4, 3]]), value(12, [b"root"])])])],
    ] {
        let name = sequence(parts);
        let der = Draft { subject: name.clone(), ..alice() }.signed_by(ROOT);
        let refusal = verify(std::slice::from_ref(&der), &[root()], None).unwrap_err();
        assert_eq!(refusal.cause, Cause::BadCertificate);
        assert!(refusal.text.contains("empty or malformed part in its subject"), "{refusal}");
        assert_eq!(Certificate::parse(&der).unwrap().common_name, "");

        let signer = Draft { subject: name.clone(), ..Draft::authority("", ROOT, "root") };
        let first = Draft { issuer: name, ..alice() }.signed_by(ROOT);
        let refusal = verify(&[first], &[signer.signed_by(ROOT)], None).unwrap_err();
        assert!(refusal.text.contains("empty or malformed part in its issuer"), "{refusal}");
    }
}

#[test]
fn no_other_rest_is_dropped() {
    let extended = |sound: &[u8]| sequence([&sound[2..], NULL]);
    let after = |sound: Vec<u8>| [sound, NULL.to_vec()].concat();
    let names = sequence([host("a")]);
    let subtrees = value(0xa0, [sequence([host("a"), host("b")])]);
    let two_values = sequence([&oid(&[0x55, 0x1d, NAMES])[..], &value(4, [&names]), &[4, 0]]);
    let drafts = [
        Draft { validity: extended(&alice().validity), ..alice() },
        Draft { key: extended(&alice().key), ..alice() },
        Draft { extensions: vec![two_values], ..alice() },
        alice().with(NAMES, &after(names)),
        alice().with(KEY_USAGE, &after(value(3, [[7, 0x80]]))),
        alice().with(BASIC_CONSTRAINTS, &after(vec![0x30, 0])),
        alice().with(NAME_CONSTRAINTS, &sequence([subtrees])),
        alice().with(PURPOSES, &sequence([value(4, [b"\x2b\x06\x01\x05\x05\x07\x03\x02"])])),
    ];
    let sound = alice().signed_by(ROOT);
    let envelopes = [after(sound.clone()), sequence([&sound[3..], NULL])];
    let all = drafts.iter().map(|draft| draft.signed_by(ROOT)).chain(envelopes);
    let verdicts: Vec<_> = all.map(|der| verify(&[der], &[root()], None).is_ok()).collect();
    assert_eq!(verdicts, [false; 10]);
    verify(&[sound], &[root()], None).unwrap();
}

#[test]
fn names_mean_the_same_as_in_go() {
    let ended = Draft { subject: sequence([common_name(30, b"\0a\0\0")]), ..alice() };
    let owner = judge(&ended).unwrap().0.common_name;
    // With this tag, the value is no host name.
    let names = alice().with(NAMES, &sequence([value(0xa2, [b"a"]), host("b")]));
    let hosts = judge(&names).unwrap().0.dns_names;
    let excluded = sequence([value(0xa1, [sequence([value(0x81, [b"ann@a"])])])]);
    let strict = Draft::authority("root", ROOT, "root").with(NAME_CONSTRAINTS, &excluded);
    let escaped = alice().with(NAMES, &sequence([value(0x81, [br"a\nn@a"])]));
    let passes = verify(&[escaped.signed_by(ROOT)], &[strict.signed_by(ROOT)], None).is_ok();
    assert_eq!((owner.as_str(), hosts, passes), ("a", vec!["b".to_owned()], false));
}

#[test]
fn harmless_details_that_go_refuses_get_one_warning() {
    let extension = sequence([long_oid(18), value(4, [NULL])]);
    let drafts = [
        Draft { serial: value(2, [[0, 1]]), ..alice() },
        Draft { serial: vec![2, 0x81, 1, 1], ..alice() },
        Draft { extensions: vec![extension], ..alice() },
        Draft { extensions: vec![many_extensions(1).remove(0); 3], ..alice() },
        alice().with(PURPOSES, &sequence([long_oid(18), oid(b"\x55\x1d\x25\x00")])),
        alice().with(NAMES, &sequence([value(0x86, [b"https://a/%"])])),
    ];
    let counts = drafts.map(|draft| judge(&draft).unwrap().1.len());
    assert_eq!(counts, [1; 6]);
    assert_eq!(judge(&alice()).unwrap().1, []);
}

#[test]
fn no_revocation_list_of_a_file_is_dropped() {
    let list = |serial: u8| {
        let (Draft { method, issuer, .. }, time) = (alice(), value(23, [b"200101000000Z"]));
        let revoked = sequence([sequence([&value(2, [[serial]]), &time])]);
        sequence([sequence([&method, &issuer, &time, &revoked]), method, vec![3, 1, 0]])
    };
    let count = |parts: &[&[u8]]| Source::Text(parts.concat().into()).revoked().map(|it| it.len());
    assert_eq!(count(&[&list(1), &list(2), b"\n"]), Ok(2));
    assert!(count(&[&list(1), &list(2)[..20]]).is_err());
}
