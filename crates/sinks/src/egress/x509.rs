//! Reads the fields of X.509 certificates (RFC 5280, section 4.1) that rustls does not expose.

use std::ops::RangeInclusive;

use fanfare_model::Timestamp;
use jiff::{civil::DateTime, tz::TimeZone};
use rustls::{crypto::ring, pki_types::alg_id};

/// The sizes of RSA moduli that ring accepts: 2048 to 8192 bits.
const RSA_MODULUS_BYTES: RangeInclusive<usize> = 256..=1024;

/// Returns a certificate's validity period.
pub(crate) fn validity(certificate: &[u8]) -> Option<RangeInclusive<Timestamp>> {
    /// The tag of the optional version field, `[0]`.
    const VERSION: u8 = 0xa0;
    let mut fields = element(element(certificate)?.content)?.content;
    if element(fields)?.tag == VERSION {
        fields = element(fields)?.rest;
    }
    for _serial_algorithm_issuer in 0..3 {
        fields = element(fields)?.rest;
    }
    let start = element(element(fields)?.content)?;
    Some(time(&start)?..=time(&element(start.rest)?)?)
}

fn time(element: &Element<'_>) -> Option<Timestamp> {
    const UTC_TIME: u8 = 0x17;
    let digits = str::from_utf8(element.content).ok()?;
    // A two-digit year is in the range 1950 to 2049.
    let century = match element.tag {
        UTC_TIME if digits < "5" => "20",
        UTC_TIME => "19",
        _ => "",
    };
    let time = DateTime::strptime("%Y%m%d%H%M%SZ", format!("{century}{digits}")).ok()?;
    // Certificates without an expiry use the end of the year 9999, which is beyond the range of a timestamp.
    let time = time.to_zoned(TimeZone::UTC).map_or(jiff::Timestamp::MAX, |time| time.timestamp());
    Some(Timestamp(u64::try_from(time.as_millisecond()).unwrap_or(0)))
}

/// Returns true if signatures by a key can be verified. `key_info` is the content of its `SubjectPublicKeyInfo`.
pub(crate) fn is_supported_key(key_info: &[u8]) -> bool {
    let Some(algorithm) = element(key_info) else { return false };
    if algorithm.content == alg_id::RSA_ENCRYPTION.as_ref() {
        return rsa_modulus(algorithm.rest).is_some_and(|modulus| RSA_MODULUS_BYTES.contains(&modulus.len()));
    }
    let supported = ring::default_provider().signature_verification_algorithms.all;
    supported.iter().any(|supported| supported.public_key_alg_id().as_ref() == algorithm.content)
}

/// Returns the modulus of the RSA key in a DER bit string (RFC 8017, appendix A.1.1).
fn rsa_modulus(bit_string: &[u8]) -> Option<&[u8]> {
    let (_unused_bits, key) = element(bit_string)?.content.split_first()?;
    let modulus = element(element(key)?.content)?.content;
    Some(modulus.strip_prefix(&[0]).unwrap_or(modulus))
}

/// A DER element and the bytes that follow it.
struct Element<'a> {
    tag: u8,
    content: &'a [u8],
    rest: &'a [u8],
}

fn element(bytes: &[u8]) -> Option<Element<'_>> {
    let (&[tag, length], rest) = bytes.split_first_chunk()?;
    let (length, rest) = match length {
        0..0x80 => (usize::from(length), rest),
        _ => {
            let (digits, rest) = rest.split_at_checked(usize::from(length & 0x7f))?;
            let length = digits.iter().try_fold(0_usize, |length, &digit| {
                length.checked_mul(256).map(|length| length + usize::from(digit))
            })?;
            (length, rest)
        }
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some(Element { tag, content, rest })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn expiry_is_parsed_in_both_time_formats() {
        let key = KeyPair::generate().unwrap();
        for (year, seconds) in
            [(1950, 0), (2049, 2_493_072_000), (2050, 2_524_608_000), (9999, 253_370_764_800)]
        {
            let mut parameters = CertificateParams::new(vec!["a.test".to_owned()]).unwrap();
            parameters.not_after = rcgen::date_time_ymd(year, 1, 1);
            let certificate = parameters.self_signed(&key).unwrap();
            assert_eq!(
                validity(certificate.der()).map(|validity| *validity.end()),
                Some(Timestamp(seconds * 1_000)),
                "{year}"
            );
            let der = certificate.der();
            assert!(
                (0..der.len()).all(|end| validity(&der[..end]).is_none()),
                "a fragment is not a certificate"
            );
        }
    }

    #[test]
    fn certificate_without_an_expiry_is_valid() {
        let never = time(&Element { tag: 0x18, content: b"99991231235959Z", rest: &[] });
        assert!(never.is_some_and(|never| never.0 > 253_370_764_800_000), "{never:?}");
    }
}
