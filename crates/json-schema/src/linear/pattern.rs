//! Simple patterns, such as `^[A-Z]{2}-\d+$`: an anchored sequence of ASCII character classes with repeat counts.

/// Bounds the work for a short string.
const ATOMS_MAX: usize = 32;
/// Characters that stand for themselves, both inside and outside a class.
const PLAIN: &[u8] = b"_@:/ %=,#;!'\"";
/// Characters that stand for themselves after a backslash.
const ESCAPED: &[u8] = br"\.-+*?()[]{}|^$/";

#[derive(Debug)]
pub(super) struct Pattern {
    atoms: Box<[Atom]>,
    /// Whether the pattern ends with `$`.
    is_anchored_at_end: bool,
}

#[derive(Debug)]
struct Atom {
    class: Class,
    min: usize,
    max: usize,
}

/// A bit set of ASCII characters.
type Class = u128;

impl Pattern {
    /// Returns `None` if the pattern uses any other syntax.
    pub(super) fn parse(pattern: &str) -> Option<Self> {
        let mut rest = pattern.strip_prefix('^')?.as_bytes();
        let mut atoms = Vec::new();
        while !matches!(rest, [] | [b'$']) {
            if atoms.len() == ATOMS_MAX {
                return None;
            }
            let (class, after_class) = match rest {
                [b'[', members @ ..] => bracketed(members)?,
                [b'-', rest @ ..] => (single(b'-'), rest),
                _ => character(rest)?,
            };
            let (min, max, after_count) = repeat_count(after_class)?;
            atoms.push(Atom { class, min, max });
            rest = after_count;
        }
        Some(Self { atoms: atoms.into(), is_anchored_at_end: !rest.is_empty() })
    }

    /// Matches greedily without backtracking, so it can miss a match, such as `^a*a` on `aa`.
    pub(super) fn matches(&self, text: &str) -> bool {
        let mut rest = text.as_bytes();
        for Atom { class, min, max } in &self.atoms {
            let count =
                rest.iter().take(*max).take_while(|&&byte| byte.is_ascii() && class >> byte & 1 == 1).count();
            if count < *min {
                return false;
            }
            rest = &rest[count..];
        }
        rest.is_empty() || !self.is_anchored_at_end
    }
}

/// Parses a literal character or an escape sequence, and returns the remaining input.
fn character(input: &[u8]) -> Option<(Class, &[u8])> {
    let digits = range(b'0', b'9');
    match input {
        [b'\\', b'd', rest @ ..] => Some((digits, rest)),
        [b'\\', b'w', rest @ ..] => {
            Some((digits | range(b'a', b'z') | range(b'A', b'Z') | single(b'_'), rest))
        }
        [b'\\', byte, rest @ ..] if ESCAPED.contains(byte) => Some((single(*byte), rest)),
        [byte, rest @ ..] if byte.is_ascii_alphanumeric() || PLAIN.contains(byte) => {
            Some((single(*byte), rest))
        }
        _ => None,
    }
}

/// Parses a class after its opening bracket.
fn bracketed(mut input: &[u8]) -> Option<(Class, &[u8])> {
    let mut class = 0;
    loop {
        let (members, rest) = match input {
            [b']', rest @ ..] if class != 0 => return Some((class, rest)),
            [b'-', b']', rest @ ..] => return Some((class | single(b'-'), rest)),
            [first, b'-', last, rest @ ..]
                if first.is_ascii_alphanumeric() && last.is_ascii_alphanumeric() =>
            {
                (range(*first, *last), rest)
            }
            [byte @ (b'.' | b'+'), rest @ ..] => (single(*byte), rest),
            _ => character(input)?,
        };
        class |= members;
        input = rest;
    }
}

/// Parses an optional quantifier into its minimum and maximum.
fn repeat_count(input: &[u8]) -> Option<(usize, usize, &[u8])> {
    let number =
        |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok())?;
    match input {
        [b'?', rest @ ..] => Some((0, 1, rest)),
        [b'*', rest @ ..] => Some((0, usize::MAX, rest)),
        [b'+', rest @ ..] => Some((1, usize::MAX, rest)),
        [b'{', rest @ ..] => {
            let end = rest.iter().position(|&byte| byte == b'}')?;
            let counts = str::from_utf8(&rest[..end]).ok()?;
            let (min, max) = counts.split_once(',').unwrap_or((counts, counts));
            let max = if max.is_empty() { usize::MAX } else { number(max)? };
            Some((number(min)?, max, &rest[end + 1..]))
        }
        _ => Some((1, 1, input)),
    }
}

fn single(byte: u8) -> Class {
    1 << byte
}

fn range(first: u8, last: u8) -> Class {
    (first..=last).fold(0, |class, byte| class | single(byte))
}
