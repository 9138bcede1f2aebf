//! Chains that are made to cost time, and valid chains that are hard to find.

use std::time::Duration;

use rustls::DigitallySignedStruct;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::internal::msgs::codec::Codec as _;

use super::{
    BASIC_CONSTRAINTS, NAME_CONSTRAINTS, NAMES, NULL, OWN, ROOT, alice, host, long_oid,
    many_extensions, oid, root, small_id,
};
use crate::refusal::End;
use crate::testing::{CHAIN_BYTES_MAX, Draft, common_name, cpu_time, sequence, value, verify};
use crate::verify::Checks;

/// Several times the CPU time that any chain takes without optimisation.
const CPU_TIME_MAX: Duration = Duration::from_secs(1);

/// The number of an intermediate authority's key.
const MIDDLE: u8 = 1;

/// The last numbers of extensions.
const KEY_ID: u8 = 14;
const POLICIES: u8 = 32;
const SIGNER_KEY_ID: u8 = 35;
const POLICY_CONSTRAINTS: u8 = 36;

type Chain = Vec<Vec<u8>>;

/// Makes a certificate differ from its namesakes.
fn numbered(draft: Draft, number: usize) -> Draft {
    draft.with(NAMES, &sequence([host(format!("n{number}"))]))
}

/// A certificate with the algorithm that its body names, and with these bytes as its signature.
fn forged(draft: &Draft, signature: &[u8]) -> Vec<u8> {
    sequence([&draft.body(), &draft.method, &value(3, [&[0], signature])])
}

/// A certificate, followed by authorities that may all have signed it and each other.
fn with_namesakes(first: &Draft, count: usize) -> Chain {
    let namesake = |number| numbered(Draft::authority("x", OWN, "x"), number).signed_by(OWN);
    [first.signed_by(OWN)].into_iter().chain((0..count).map(namesake)).collect()
}

/// Judges each chain, and fails if one takes long or gets the other verdict.
fn assert_cheap<const N: usize>(is_valid: bool, chains: [(&str, Chain); N]) {
    let mut slow = Vec::new();
    for (name, chain) in chains {
        let bytes: usize = chain.iter().map(|der| der.len() + 5).sum();
        assert!(bytes < CHAIN_BYTES_MAX, "{name}: {bytes} bytes do not fit into a handshake");
        let (trusted, before) = ([root()], cpu_time());
        let refusal = verify(&chain, &trusted, None).err();
        let used = cpu_time() - before;
        eprintln!("{name}: {bytes} bytes, {used:.1?}");
        assert_eq!(refusal.is_none(), is_valid, "{name}: {refusal:?}");
        slow.extend((used > CPU_TIME_MAX).then_some((name, used)));
    }
    assert!(slow.is_empty(), "{slow:.1?}");
}

#[test]
fn a_long_number_costs_little() {
    let (long, stranger) = (long_oid(60_000), || Draft::new("x", OWN, "x"));
    let alone = |draft: Draft| vec![forged(&draft, &[])];
    let key = |algorithm: &[&[u8]]| sequence([sequence(algorithm), value(3, [[0, 4]])]);
    let extension = sequence([&long_oid(24_000), &value(4, [NULL])]);
    let critical = sequence([&long, &value(1, [[0xff]]), &value(4, [NULL])]);
    let name = sequence([value(0x31, [sequence([&long, &value(12, [b"x"])])])]);
    let on_a_curve = oid(b"\x2a\x86\x48\xce\x3d\x02\x01");
    let followed = with_namesakes(&Draft { extensions: vec![extension], ..stranger() }, 60);
    let chains = [
        ("an extension, and namesakes", followed),
        ("a critical extension", alone(Draft { extensions: vec![critical], ..stranger() })),
        ("the issuer", alone(Draft { issuer: name, ..stranger() })),
        ("the signature", alone(Draft { method: sequence([long_oid(30_000)]), ..stranger() })),
        ("the key", alone(Draft { key: key(&[&long]), ..stranger() })),
        ("the curve", alone(Draft { key: key(&[&on_a_curve, &long]), ..stranger() })),
    ];
    assert_cheap(false, chains);
}

#[test]
fn many_parts_cost_little() {
    let stranger = || Draft::new("x", OWN, "x");
    let extended = Draft { extensions: many_extensions(4000), ..stranger() };
    let named = stranger().with(NAMES, &sequence(vec![host("a"); 13_000]));
    let nested = (0..45).fold(NULL.repeat(30_000), |inner, _| sequence([inner]));
    let small = Draft { key: sequence([sequence([oid(&[1])]), vec![3, 1, 0]]), ..stranger() };
    let copies = [vec![stranger().signed_by(OWN)], vec![forged(&small, &[]); 600]].concat();
    // Each of the namesakes leads to this certificate, and its issuer resembles the trusted one.
    let issuer = sequence(vec![common_name(12, b"root"); 3000]);
    let top = Draft { issuer, ..Draft::authority("y", OWN, "") }.signed_by(OWN);
    let below = (0..50).map(|number| numbered(Draft::authority("x", OWN, "y"), number));
    let below = [stranger()].into_iter().chain(below).map(|draft| draft.signed_by(OWN));
    let chains = [
        ("extensions", with_namesakes(&extended, 100)),
        ("names", with_namesakes(&named, 100)),
        ("nested values", with_namesakes(&stranger().with(BASIC_CONSTRAINTS, &nested), 0)),
        ("namesakes", with_namesakes(&stranger(), 270)),
        ("copies", copies),
        ("parts of a name", below.chain([top]).collect()),
    ];
    assert_cheap(false, chains);
}

fn rsa_id(last: u8) -> Vec<u8> {
    sequence([&value(6, [&b"\x2a\x86\x48\x86\xf7\x0d\x01\x01"[..], &[last]]), NULL])
}

/// A public key with the largest exponent that the libraries take.
fn rsa_key(bytes: usize) -> Vec<u8> {
    let modulus = value(2, [vec![0], vec![0xfd; bytes]]);
    let numbers = sequence([modulus, value(2, [[1, 0xff, 0xff, 0xff, 0xff]])]);
    sequence([rsa_id(1), value(3, [vec![0], numbers])])
}

#[test]
fn a_long_key_is_not_used_for_the_handshake_even_if_any_chain_is_accepted() {
    let certificate = Draft { key: rsa_key(2048), ..alice() }.signed_by(OWN);
    // RSA-PSS with SHA-256, and a signature of one byte.
    let signed = DigitallySignedStruct::read_bytes(&[8, 4, 0, 1, 7]).unwrap();
    let checks = Checks::new(None, End::Server, None);
    checks.verify_tls13_signature(b"", &certificate.into(), &signed).unwrap_err();
    let refusal = checks.take_found().refusal.unwrap();
    assert!(refusal.text.contains("at most 8192 are allowed"), "{refusal}");
}

#[test]
fn the_keys_of_a_stranger_are_not_used() {
    // Each authority claims to be signed by the trusted one, so the names lead there.
    let chain = |key: &[u8], method: &[u8], signature: &[u8], count| {
        let first = Draft { method: method.to_vec(), ..Draft::new("alice", OWN, "x") };
        let signer = Draft { key: key.to_vec(), ..Draft::authority("x", OWN, "root") };
        let signers = (0..count).map(|number| numbered(signer.clone(), number).signed_by(OWN));
        [forged(&first, signature)].into_iter().chain(signers).collect()
    };
    let rsa = |bytes: usize, count| chain(&rsa_key(bytes), &rsa_id(11), &vec![7; bytes], count);
    let secret = p521::SecretKey::from_slice(&[1; 66]).unwrap();
    let point = pkcs8::EncodePublicKey::to_public_key_der(&secret.public_key()).unwrap();
    let ecdsa = sequence([oid(b"\x2a\x86\x48\xce\x3d\x04\x03\x04")]);
    let signature = sequence([value(2, [[0x77; 65]]), value(2, [[0x55; 65]])]);
    let chains: [(_, Chain); 3] = [
        ("RSA of 8192 bits", rsa(1024, 50)),
        ("RSA of 16,384 bits", rsa(2048, 27)),
        ("P-521", chain(point.as_bytes(), &ecdsa, &signature, 100)),
    ];
    for (_, chain) in &chains {
        // Each sent key would show that it did not sign the first certificate.
        let refusal = verify(&chain[..2], &[root()], None).unwrap_err();
        assert!(!refusal.text.contains("key of the sent certificate"), "{refusal}");
    }
    assert_cheap(false, chains);
}

#[test]
fn large_valid_chains_cost_little() {
    let constrained = |tag: u8, constraints: Vec<Vec<u8>>, names: Vec<Vec<u8>>| {
        let subtrees = value(tag, constraints.iter().map(|name| sequence([name])));
        let middle = Draft::authority("middle", MIDDLE, "root");
        let first = Draft::new("alice", OWN, "middle").with(NAMES, &sequence(names));
        let middle = middle.with(NAME_CONSTRAINTS, &sequence([subtrees]));
        vec![first.signed_by(MIDDLE), middle.signed_by(ROOT)]
    };
    let many = |name: Vec<u8>, count| vec![name; count];
    let network = value(0x87, [[10, 0, 0, 0, 255, 0, 0, 0]]);
    let labels = |last: &str| host("a.".repeat(15_000) + last);
    let repeated = Draft { extensions: many(many_extensions(1).remove(0), 3000), ..alice() };
    let repeated = Draft { subject: sequence([common_name(12, &[b'a'; 30_000])]), ..repeated };
    let chains = [
        ("hosts", constrained(0xa1, many(host("a"), 6000), many(host("b"), 10_000))),
        ("labels", constrained(0xa1, vec![labels("a")], vec![labels("b")])),
        ("addresses", constrained(0xa1, many(network, 2500), many(value(0x87, [[9; 4]]), 5000))),
        (
            "extensions",
            vec![Draft { extensions: many_extensions(7000), ..alice() }.signed_by(ROOT)],
        ),
        ("repeated extensions", vec![repeated.signed_by(ROOT)]),
    ];
    assert_cheap(true, chains);
}

#[test]
fn the_right_path_is_found_among_many_wrong_ones() {
    let first = Draft::new("alice", OWN, "middle").signed_by(MIDDLE);
    let middle = Draft::authority("middle", MIDDLE, "root").signed_by(ROOT);
    let wrong = |count| {
        let wrong = |number| numbered(Draft::authority("middle", 9, "root"), number).signed_by(9);
        (0..count).map(wrong).collect::<Chain>()
    };
    let late = [vec![first.clone()], wrong(98), vec![middle.clone()]].concat();
    let early = [vec![first, middle], wrong(200)].concat();
    // An authority has replaced its key many times, and each key has signed the next one.
    let renewed = (1..40).rev().map(|key| Draft::authority("root", key, "root").signed_by(key - 1));
    let renewed: Chain = renewed.collect();
    let renewed = [&[Draft::new("alice", 99, "root").signed_by(13)], &renewed[26..]].concat();
    assert_cheap(true, [("late", late), ("early", early), ("renewed", renewed)]);
}

#[test]
fn key_identifiers_find_the_path_among_many_trusted_namesakes() {
    let id = |key: u8| value(4, [[key]]);
    let root = |key| Draft::authority("root", key, "root").with(KEY_ID, &id(key)).signed_by(key);
    let middle = |key: u8| {
        let signer = sequence([value(0x80, [[key]])]);
        Draft::authority("middle", key + 100, "root").with(SIGNER_KEY_ID, &signer).signed_by(key)
    };
    let first = Draft::new("alice", OWN, "middle").signed_by(139);
    let chain: Chain = [first].into_iter().chain((0..40).map(middle)).collect();
    verify(&chain, &(20..40).map(root).collect::<Chain>(), None).unwrap();
}

#[test]
fn a_refusal_names_the_fault_above_a_sent_authority() {
    let first = Draft::new("alice", OWN, "middle").signed_by(MIDDLE);
    let middle = |key, issuer| Draft::authority("middle", key, issuer);
    for (second, why) in [
        (middle(MIDDLE, "other").signed_by(9), "middle, which was signed by other, which is not"),
        (middle(MIDDLE, "root").signed_by(9), "not with the key of the trusted certificate"),
        (middle(9, "root").signed_by(ROOT), "not with the key of the sent certificate"),
        (Draft::new("middle", MIDDLE, "root").signed_by(ROOT), "middle, which is no authority"),
    ] {
        let refusal = verify(&[first.clone(), second], &[root()], None).unwrap_err();
        assert!(refusal.text.contains(why), "{refusal}");
    }
}

#[test]
fn a_long_path_multiplies_no_work() {
    // Each of the last ten authorities opens a path through all the others, and each path fails at its policies.
    let policy = |number: u16| sequence([oid(&small_id(number))]);
    let any = || sequence([sequence([oid(b"\x55\x1d\x20\x00")])]);
    let name = |level: u8| format!("m{level}");
    let demands =
        Draft::new("alice", OWN, "m0").with(POLICY_CONSTRAINTS, &sequence([[0x80, 1, 0]]));
    let first = demands.with(NAMES, &sequence(vec![host("b"); 2000]));
    let excluded = sequence([value(0xa1, [sequence([host("a")])])]);
    let between = (0..40).map(|level| {
        let draft = Draft::authority(&name(level), MIDDLE, &name(level + 1));
        draft.with(POLICIES, &any()).with(NAME_CONSTRAINTS, &excluded)
    });
    let last = (0..10).map(|number| {
        numbered(Draft::authority("m40", MIDDLE, "top"), number).with(POLICIES, &any())
    });
    let top =
        Draft::authority("top", MIDDLE, "root").with(POLICIES, &sequence((0..5000).map(policy)));
    let chain = [first].into_iter().chain(between).chain(last).map(|draft| draft.signed_by(MIDDLE));
    assert_cheap(false, [("policies and names", chain.chain([top.signed_by(ROOT)]).collect())]);
}
