//! The verifier of certificate chains. The first part is a trusted certificate, and the others are the chain.
//!
//! - A stranger's chain is refused, and costs little CPU time. Other chains have a wider limit.
//! - The user of an accepted chain is the last common name in its bytes.
//!
//! A part is `number of the signing key | copies | body`. The target signs the body. The body is written in a notation
//! without lengths, so a changed byte leaves the rest readable, and a few bytes can describe a large certificate.

use std::time::Duration;

use kvd_tls::testing::{
    CHAIN_BYTES_MAX, Draft, common_name, cpu_time, sequence, sign, value, verify,
};

use crate::input::{Input, seed};

/// Bits of the mode. With `STRANGER`, the trusted certificate is a fixed one, whose key signs nothing.
const STRANGER: u8 = 1;
const SERVER: u8 = 2;

/// The parts can choose the keys below this number.
const KEYS: u8 = 4;

/// Several times the CPU time that the worst known chains take without optimisation.
const STRANGER_TIME_MAX: Duration = Duration::from_millis(500);
const TIME_MAX: Duration = Duration::from_secs(3);

/// The notation. Any other byte stands for itself.
///
/// `OPEN tag … CLOSE` is a value. `REPEAT n` repeats the next item n² times. `COUNT` is two bytes that differ each time.
/// `LITERAL` takes the meaning from the next byte.
const OPEN: u8 = 0xf5;
const CLOSE: u8 = 0xf6;
const REPEAT: u8 = 0xf7;
const COUNT: u8 = 0xf8;
const LITERAL: u8 = 0xf9;

/// Limits the stack of the target itself.
const DEPTH_MAX: usize = 60;

/// Turns the notation into bytes.
struct Writer {
    /// The number of items that may still be written, for all parts together.
    items: usize,
    count: u16,
}

impl Writer {
    /// Writes the first item, and removes it.
    fn item(&mut self, text: &mut &[u8], into: &mut Vec<u8>, depth: usize) -> Option<()> {
        self.items = self.items.checked_sub(1).filter(|_| depth < DEPTH_MAX)?;
        match *text.split_off_first()? {
            OPEN => {
                let (tag, mut content) = (*text.split_off_first()?, Vec::new());
                while text.first().is_some_and(|next| *next != CLOSE) {
                    self.item(text, &mut content, depth + 1)?;
                }
                text.split_off_first();
                into.extend(value(tag, [content]));
            }
            REPEAT => {
                let (root, start) = (usize::from(*text.split_off_first()?), *text);
                for _ in 0..root * root {
                    *text = start;
                    self.item(text, into, depth + 1)?;
                }
            }
            COUNT => {
                self.count = self.count.wrapping_add(1);
                into.extend([self.count >> 7, self.count].map(|bits| bits.to_le_bytes()[0] & 0x7f));
            }
            LITERAL => into.push(*text.split_off_first()?),
            byte => into.push(byte),
        }
        Some(())
    }

    /// The copies of the certificate that a part describes.
    fn certificates(&mut self, part: &[u8]) -> Option<Vec<Vec<u8>>> {
        let (&[key, copies], text) = part.split_first_chunk()?;
        let one = |_| {
            let mut body = Vec::new();
            self.item(&mut { text }, &mut body, 0)?;
            Some(sign(&body, key % KEYS))
        };
        (0..copies.max(1)).map(one).collect()
    }
}

pub(crate) fn check(input: Input<'_>) -> bool {
    let mut writer = Writer { items: 2 * CHAIN_BYTES_MAX, count: 0 };
    let parts: Option<Vec<_>> = input.parts().map(|part| writer.certificates(part)).collect();
    let Some((given, chain)) = parts.as_deref().and_then(<[_]>::split_first) else { return false };
    let chain = chain.concat();
    if [given, &chain].iter().any(|all| all.iter().map(Vec::len).sum::<usize>() > CHAIN_BYTES_MAX) {
        return false;
    }
    let is_stranger = input.mode & STRANGER != 0;
    let fixed = || vec![Draft::authority("root", KEYS, "root").signed_by(KEYS)];
    let trusted = if is_stranger { fixed() } else { given.clone() };
    let before = cpu_time();
    let verdict = verify(&chain, &trusted, (input.mode & SERVER != 0).then_some("a.test"));
    let used = cpu_time() - before;
    assert!(used < if is_stranger { STRANGER_TIME_MAX } else { TIME_MAX }, "it takes {used:?}");
    // For a stranger, the refusal is the valid result.
    let Ok((owner, _warnings)) = verdict else { return is_stranger };
    assert!(!is_stranger, "a stranger is accepted");
    match last_common_name(&chain[0]) {
        Some((12 | 19, text)) if text.is_ascii() => assert_eq!(owner.common_name.as_bytes(), text),
        Some(_) => {}
        None => assert_eq!(owner.common_name, ""),
    }
    true
}

/// The tag and the content of the last common name in a subject. Panics unless the whole subject can be read.
fn last_common_name(certificate: &[u8]) -> Option<(u8, &[u8])> {
    let inside = |bytes| values(bytes).expect("an accepted certificate can be read to its end");
    let body = inside(inside(inside(certificate)[0].1)[0].1);
    let (_, subject) = body[4 + usize::from(body[0].0 == 0xa0)];
    let attributes = inside(subject).into_iter().flat_map(|(_, part)| inside(part));
    let mut attributes = attributes.map(|(_, attribute)| inside(attribute));
    attributes.rfind(|fields| fields[0].1 == [0x55, 4, 3])?.pop()
}

/// The tags and contents of values in DER format; `None` if the bytes are something else.
fn values(mut bytes: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut all = Vec::new();
    while let Some(&tag) = bytes.split_off_first() {
        let length = match usize::from(*bytes.split_off_first()?) {
            short @ ..0x80 => short,
            long => {
                let digits = bytes.split_off(..long - 0x80)?;
                digits.iter().fold(0, |all, digit| all << 8 | usize::from(*digit))
            }
        };
        all.push((tag, bytes.split_off(..length)?));
    }
    Some(all)
}

/// Values in the notation. Contents are taken as they are, so they may hold `REPEAT` and `COUNT`, except in keys.
fn notation(der: &[u8]) -> Vec<u8> {
    let one = |(tag, content): (u8, &[u8])| {
        let inside = match tag {
            3 => content.iter().flat_map(|byte| [LITERAL, *byte]).collect(),
            _ if tag == 4 || tag & 0x20 != 0 => notation(content),
            _ => content.to_vec(),
        };
        [vec![OPEN, tag], inside, vec![CLOSE]].concat()
    };
    values(der).map_or_else(|| der.to_vec(), |all| all.into_iter().flat_map(one).collect())
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let part =
        |draft: &Draft, key: u8, copies: u8| [vec![key, copies], notation(&draft.body())].concat();
    let oid = |bytes: &[u8]| value(6, [bytes]);
    let names = |address: &[u8], uri: &[u8]| {
        [
            value(0x81, [b"ann@a.test"]),
            value(0x82, [b"a.test"]),
            value(0x86, [uri]),
            value(0x87, [address]),
        ]
    };
    let own_names = sequence(names(&[10, 0, 0, 1], b"https://ann@a.test:1/%20"));
    let subtrees = names(&[10, 0, 0, 0, 255, 0, 0, 0], b".test").map(|name| sequence([name]));
    let excluded = value(0xa1, [sequence([value(0x82, [b"b.test"])])]);
    let policies = |last: u8| sequence([sequence([oid(&[0x2a, last])])]);
    let subject = sequence([common_name(19, b"root"), common_name(12, b"alice")]);
    let first = |issuer| {
        Draft { subject: subject.clone(), ..Draft::new("", 2, issuer) }.with(17, &own_names)
    };
    let root = part(&Draft::authority("root", 0, "root").with(14, &value(4, [[7]])), 0, 1);
    let middle = Draft::authority("middle", 1, "root")
        .with(15, &value(3, [[2, 4]]))
        .with(30, &sequence([value(0xa0, subtrees), excluded]))
        .with(32, &policies(1))
        .with(33, &sequence([sequence([oid(&[0x2a, 1]), oid(&[0x2a, 2])])]))
        .with(35, &sequence([value(0x80, [[7]])]))
        .with(36, &sequence([[0x80, 1, 0]]))
        .with(37, &sequence([oid(&[0x55, 0x1d, 0x25, 0])]))
        .with(54, &value(2, [[1]]));
    let below = part(&first("middle").with(32, &policies(2)), 1, 1);
    let direct = [root.clone(), part(&first("root"), 0, 1)];
    let constrained = [root.clone(), below, part(&middle, 0, 1)];
    let long = sequence([oid(&[0x2a, REPEAT, 60, 0xff, 1]), value(4, [[5, 0]])]);
    let large = Draft { extensions: vec![long], ..Draft::new("x", 2, "x") };
    let namesake = Draft::authority("x", 2, "x").with(17, &sequence([value(0x82, [[COUNT]])]));
    let costly = [root, part(&large, 2, 1), part(&namesake, 2, 60)];
    let valid = [0, SERVER, STRANGER].map(|mode| [seed(mode, &direct), seed(mode, &constrained)]);
    valid.into_iter().flatten().chain([seed(STRANGER, costly)]).collect()
}
