//! The shapes of a certificate and of its extensions (RFC 5280, 4.1 and 4.2).

use crate::der::Shape::{self, Choice, Fields, List, Optional, Plain, Rest};
use crate::der::{self, Form, NULL, SEQUENCE};

/// Tags.
const SET: u8 = 0x31;
const NUMBER: u8 = 2;
const BITS: u8 = 3;
const IDENTIFIER: u8 = 6;
const UTC_TIME: u8 = 23;
const GENERALIZED_TIME: u8 = 24;

const ANY: Shape = Choice(|_, _| Form::Sound);
const BOOLEAN: Shape = Plain(1, boolean);
const BYTES: Shape = opaque(4);
const INTEGER: Shape = Plain(NUMBER, integer);
const OID: Shape = Plain(IDENTIFIER, small_oid);

/// A key or a signature. The parser ignores the count of unused bits, and Go shifts the bytes by it.
const WHOLE_BYTES: Shape = Plain(BITS, |bits| Form::malformed_unless(bits.starts_with(&[0])));

const ALGORITHM: Shape = Fields(SEQUENCE, &[OID, Optional(&Choice(parameters))]);
const ATTRIBUTE: Shape = Fields(SEQUENCE, &[OID, Choice(attribute_value)]);
const EXTENSION: Shape = Fields(SEQUENCE, &[OID, Optional(&BOOLEAN), BYTES]);
const VERSION: Shape = Plain(NUMBER, |number| Form::malformed_unless(matches!(number, [..=2])));

pub(crate) const NAME: Shape = List(SEQUENCE, &Plain(SET, part_of_name));

const BODY: &[Shape] = &[
    Optional(&Fields(0xa0, &[VERSION])),
    INTEGER,
    ALGORITHM,
    NAME,
    Fields(SEQUENCE, &[Choice(time), Choice(time)]),
    NAME,
    Fields(SEQUENCE, &[ALGORITHM, WHOLE_BYTES]),
    Optional(&opaque(0x81)),
    Optional(&opaque(0x82)),
    Optional(&Fields(0xa3, &[List(SEQUENCE, &EXTENSION)])),
];

pub(crate) const CERTIFICATE: &[Shape] =
    &[Fields(SEQUENCE, &[Fields(SEQUENCE, BODY), ALGORITHM, WHOLE_BYTES])];

pub(crate) const RSA_KEY: &[Shape] =
    &[Fields(SEQUENCE, &[Plain(NUMBER, positive), Plain(NUMBER, exponent)])];

const HASH: Shape = Fields(
    SEQUENCE,
    &[OID, Optional(&Plain(NULL, |null| Form::malformed_unless(null.is_empty())))],
);

/// The content of the parameters of RSA-PSS. The defaults of the first three mean SHA-1.
pub(crate) const PSS: &[Shape] = &[
    Fields(0xa0, &[HASH]),
    Fields(0xa1, &[Fields(SEQUENCE, &[OID, HASH])]),
    Fields(0xa2, &[INTEGER]),
    Optional(&Fields(0xa3, &[INTEGER])),
];

// The extensions that restrict a certificate. Each of their bytes must belong to a field.

const SUBTREE: Shape = Fields(
    SEQUENCE,
    &[
        Choice(|tag, _| Form::malformed_unless(!is_false_name(tag))),
        Optional(&opaque(0x80)),
        Optional(&opaque(0x81)),
    ],
);

pub(crate) const KEY_USAGE: &[Shape] = &[Plain(BITS, flags)];
pub(crate) const ALTERNATIVE_NAMES: &[Shape] = &[List(SEQUENCE, &ANY)];
pub(crate) const BASIC_CONSTRAINTS: &[Shape] =
    &[Fields(SEQUENCE, &[Optional(&BOOLEAN), Optional(&INTEGER)])];
pub(crate) const NAME_CONSTRAINTS: &[Shape] =
    &[Fields(SEQUENCE, &[Optional(&List(0xa0, &SUBTREE)), Optional(&List(0xa1, &SUBTREE))])];
pub(crate) const POLICY_MAPPINGS: &[Shape] =
    &[List(SEQUENCE, &Fields(SEQUENCE, &[opaque(IDENTIFIER), opaque(IDENTIFIER)]))];
pub(crate) const POLICY_CONSTRAINTS: &[Shape] =
    &[Fields(SEQUENCE, &[Optional(&Plain(0x80, integer)), Optional(&Plain(0x81, integer))])];
pub(crate) const PURPOSES: &[Shape] = &[List(SEQUENCE, &OID)];
pub(crate) const INHIBIT_ANY_POLICY: &[Shape] = &[INTEGER];

// The other extensions, as far as Go reads them.

const POINT: Shape = Fields(SEQUENCE, &[Optional(&Fields(0xa0, &[List(0xa0, &ANY), Rest])), Rest]);

pub(crate) const DISTRIBUTION_POINTS: &[Shape] = &[List(SEQUENCE, &POINT), Rest];
pub(crate) const POLICIES: &[Shape] =
    &[List(SEQUENCE, &Fields(SEQUENCE, &[Plain(IDENTIFIER, oid), Rest])), Rest];
pub(crate) const KEY_ID: &[Shape] = &[BYTES, Rest];
pub(crate) const SIGNER_KEY_ID: &[Shape] =
    &[Fields(SEQUENCE, &[Optional(&opaque(0x80)), Rest]), Rest];
pub(crate) const ACCESS: &[Shape] =
    &[List(SEQUENCE, &Fields(SEQUENCE, &[OID, Optional(&opaque(0x86)), Rest])), Rest];

const fn opaque(tag: u8) -> Shape {
    Plain(tag, |_| Form::Sound)
}

/// Whether this is the tag of a mail address, a host, a URI or an address, but marks the value as constructed.
pub(crate) fn is_false_name(tag: u8) -> bool {
    matches!(tag, 0xa1 | 0xa2 | 0xa6 | 0xa7)
}

/// The parser stops at a part without attributes.
fn part_of_name(attributes: &[u8]) -> Form {
    der::form_of_all(&ATTRIBUTE, attributes).max(Form::malformed_unless(!attributes.is_empty()))
}

/// The parser would take a value of another class, or a constructed one, for a string.
fn attribute_value(tag: u8, _content: &[u8]) -> Form {
    Form::malformed_unless(tag & 0xe0 == 0 || matches!(tag, SEQUENCE | SET))
}

/// The parser would take a value of another class for the OID of a curve.
fn parameters(tag: u8, content: &[u8]) -> Form {
    match tag {
        IDENTIFIER => oid(content),
        _ => Form::malformed_unless(tag & 0x1f != IDENTIFIER),
    }
}

fn boolean(content: &[u8]) -> Form {
    match content {
        [0 | 0xff] => Form::Sound,
        [_] => Form::Odd,
        _ => Form::Malformed,
    }
}

fn integer(content: &[u8]) -> Form {
    Form::odd_unless(!matches!(content, [] | [0, ..0x80, ..] | [0xff, 0x80..=0xff, ..]))
}

fn positive(content: &[u8]) -> Form {
    integer(content).max(Form::odd_unless(matches!(content, [..0x80, ..])))
}

/// Go takes 31 bits.
fn exponent(content: &[u8]) -> Form {
    positive(content).max(Form::odd_unless(content.len() <= 4))
}

/// The first byte counts the unused bits, which must be zero.
fn flags(content: &[u8]) -> Form {
    Form::malformed_unless(match content {
        [unused @ ..8, .., last] => last.trailing_zeros() >= u32::from(*unused),
        _ => content == [0],
    })
}

/// The numbers of an OID. Each ends with a byte below 128.
fn numbers(content: &[u8]) -> impl Iterator<Item = &[u8]> {
    content.split_inclusive(|byte| *byte < 0x80)
}

/// With a leading zero, a known OID would look like an unknown one.
fn oid(content: &[u8]) -> Form {
    let is_plain = numbers(content).all(|number| !number.starts_with(&[0x80]));
    Form::malformed_unless(is_plain && matches!(content, [.., ..0x80]))
}

/// Go takes 31 bits for each number, except in policies.
fn small_oid(content: &[u8]) -> Form {
    let is_small = |number: &[u8]| number.len() < 5 || matches!(number, [..0x88, _, _, _, _]);
    oid(content).max(Form::odd_unless(numbers(content).all(is_small)))
}

/// The parser checks the values. Go also demands the usual digits, and `Z` for an offset of zero.
fn time(tag: u8, text: &[u8]) -> Form {
    let (digits, zone) = text.split_at(text.iter().take_while(|it| it.is_ascii_digit()).count());
    let has_zone = match zone {
        [b'+' | b'-', offset @ ..] => offset.len() == 4 && offset != b"0000",
        _ => zone == b"Z",
    };
    match tag {
        UTC_TIME => Form::odd_unless(has_zone && matches!(digits.len(), 10 | 12)),
        GENERALIZED_TIME => Form::odd_unless(has_zone && digits.len() == 14),
        _ => Form::Malformed,
    }
}
