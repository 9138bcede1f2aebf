//! Checks that bytes in DER format have a given shape, to their end; pure.
//!
//! The parser of certificates stops at parts that it cannot read, drops what follows the fields that it knows, and
//! ignores most tags. It then reports no error, so the same bytes can mean another user than in other programs.

use std::iter;

use x509_parser::asn1_rs::Oid;

/// Tags.
pub(crate) const NULL: u8 = 5;
pub(crate) const SEQUENCE: u8 = 0x30;

/// The bytes of an OID that are written out. The time to format a number grows faster than its length.
const OID_BYTES_MAX: usize = 64;

/// How well bytes fit a shape. The worse of two forms is the greater one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Form {
    Sound,
    /// They have only one meaning, but Go refuses them.
    Odd,
    Malformed,
}

/// The shape of a value. The numbers are tags.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    /// A function judges the content.
    Plain(u8, fn(&[u8]) -> Form),
    /// A function judges the tag and the content.
    Choice(fn(u8, &[u8]) -> Form),
    /// The content is these values, and nothing else.
    Fields(u8, &'static [Self]),
    /// The content is any number of such values.
    List(u8, &'static Self),
    /// The value may be missing.
    Optional(&'static Self),
    /// Any bytes, for a part that neither Go nor this crate uses.
    Rest,
}

/// One value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Value<'a> {
    pub(crate) tag: u8,
    pub(crate) content: &'a [u8],
    /// Whether its length has the shortest encoding.
    is_short: bool,
}

impl Form {
    pub(crate) fn odd_unless(is_sound: bool) -> Self {
        if is_sound { Self::Sound } else { Self::Odd }
    }

    pub(crate) fn malformed_unless(is_sound: bool) -> Self {
        if is_sound { Self::Sound } else { Self::Malformed }
    }
}

/// The form of bytes that must be exactly these values. The time is linear, and only the shapes set the depth.
pub(crate) fn form(shapes: &[Shape], mut bytes: &[u8]) -> Form {
    let worst = shapes.iter().map(|shape| shape.take(&mut bytes)).fold(Form::Sound, Form::max);
    worst.max(Form::malformed_unless(bytes.is_empty()))
}

/// The form of bytes that must be any number of such values.
pub(crate) fn form_of_all(shape: &Shape, mut bytes: &[u8]) -> Form {
    let mut worst = Form::Sound;
    while !bytes.is_empty() && worst != Form::Malformed {
        worst = worst.max(shape.take(&mut bytes));
    }
    worst
}

impl Shape {
    /// Judges the first value, and removes it.
    fn take(&self, bytes: &mut &[u8]) -> Form {
        match self {
            Self::Rest => *bytes = &[],
            Self::Optional(shape) if bytes.first().is_some_and(|tag| shape.has_tag(*tag)) => {
                return shape.take(bytes);
            }
            Self::Optional(_) => {}
            _ => return next(bytes).map_or(Form::Malformed, |value| self.judge(value)),
        }
        Form::Sound
    }

    fn judge(&self, Value { tag, content, is_short }: Value<'_>) -> Form {
        let inside = match self {
            _ if !self.has_tag(tag) => Form::Malformed,
            Self::Plain(_, judge) => judge(content),
            Self::Choice(judge) => judge(tag, content),
            Self::Fields(_, shapes) => form(shapes, content),
            Self::List(_, shape) => form_of_all(shape, content),
            Self::Optional(_) | Self::Rest => Form::Malformed,
        };
        inside.max(Form::odd_unless(is_short))
    }

    fn has_tag(&self, tag: u8) -> bool {
        match self {
            Self::Plain(own, _) | Self::Fields(own, _) | Self::List(own, _) => *own == tag,
            _ => true,
        }
    }
}

/// The values that follow each other in these bytes, up to the first malformed one.
pub(crate) fn values(mut bytes: &[u8]) -> impl Iterator<Item = Value<'_>> {
    iter::from_fn(move || next(&mut bytes))
}

/// Removes the first value. No field of a certificate has a tag of several bytes, or an indefinite length.
fn next<'a>(bytes: &mut &'a [u8]) -> Option<Value<'a>> {
    let (&[tag, first], mut rest) = bytes.split_first_chunk()?;
    let (length, is_short) = match first {
        _ if tag & 0x1f == 0x1f => return None,
        ..=0x7f => (usize::from(first), true),
        0x81..=0x84 => {
            let digits = rest.split_off(..usize::from(first & 0x7f))?;
            let length = digits.iter().fold(0, |all, digit| all << 8 | usize::from(*digit));
            (length, length >= 0x80 && !digits.starts_with(&[0]))
        }
        _ => return None,
    };
    let content = rest.split_off(..length)?;
    *bytes = rest;
    Some(Value { tag, content, is_short })
}

/// An OID as text. A long one is cut, so it equals no known one.
pub(crate) fn dotted(oid: &Oid<'_>) -> String {
    match oid.as_bytes().split_at_checked(OID_BYTES_MAX) {
        Some((start, [_, ..])) => Oid::new(start.into()).to_id_string() + "…",
        _ => oid.to_id_string(),
    }
}
