//! The fields of an X.509 certificate that logs and metrics show. rustls verifies it.

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{DateTime, Decode, ErrorKind, Reader, SliceReader, Tag, Tagged};

/// The encoded start of the identifiers 2.5.4.n, and the usual name for each n.
const ATTRIBUTE_PREFIX: [u8; 2] = [0x55, 4];
const ATTRIBUTES: [(u8, &str); 7] =
    [(3, "CN"), (5, "serialNumber"), (6, "C"), (7, "L"), (8, "ST"), (10, "O"), (11, "OU")];

pub(super) struct Certificate {
    /// Such as `O=Example, CN=localhost`.
    pub(super) subject: String,
    /// `None` for a time before 1970.
    pub(super) not_before: Option<DateTime>,
    pub(super) not_after: DateTime,
}

impl Certificate {
    /// Reads the layout of RFC 5280, section 4.1.
    pub(super) fn parse(bytes: &[u8]) -> der::Result<Self> {
        let [signed] = first(&children(AnyRef::from_der(bytes)?)?)?;
        let mut fields = children(signed)?;
        // These are optional, among them the version.
        fields.retain(|field| !field.tag().is_context_specific());
        let [_serial_number, _algorithm, _issuer, validity, subject] = first(&fields)?;
        let [not_before, not_after] = first(&children(validity)?)?.map(time);
        Ok(Self { subject: name(subject)?, not_before: not_before.ok(), not_after: not_after? })
    }
}

fn time(value: AnyRef<'_>) -> der::Result<DateTime> {
    match value.tag() {
        Tag::UtcTime => Ok(value.decode_as::<UtcTime>()?.into()),
        _ => Ok(value.decode_as::<GeneralizedTime>()?.into()),
    }
}

/// Of an unusual attribute, it shows only the value.
fn name(sets: AnyRef<'_>) -> der::Result<String> {
    let mut parts = Vec::new();
    for set in children(sets)? {
        for attribute in children(set)? {
            let [kind, value] = first(&children(attribute)?)?;
            let number = kind.value().strip_prefix(&ATTRIBUTE_PREFIX);
            let value = String::from_utf8_lossy(value.value());
            parts.push(match ATTRIBUTES.iter().find(|(it, _)| number == Some(&[*it])) {
                Some((_, label)) => format!("{label}={value}"),
                None => value.into_owned(),
            });
        }
    }
    Ok(parts.join(", "))
}

/// The elements of a sequence or set.
fn children(parent: AnyRef<'_>) -> der::Result<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(parent.value())?;
    std::iter::from_fn(|| (!reader.is_finished()).then(|| reader.decode())).collect()
}

fn first<'a, const N: usize>(values: &[AnyRef<'a>]) -> der::Result<[AnyRef<'a>; N]> {
    values.first_chunk().copied().ok_or(ErrorKind::Length { tag: Tag::Sequence }.into())
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};

    use super::*;

    fn valid_between(first_year: i32, last_year: i32) -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "localhost");
        params.distinguished_name.push(DnType::OrganizationName, "Bäckerei");
        params.not_before = date_time_ymd(first_year, 1, 1);
        params.not_after = date_time_ymd(last_year, 2, 3);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn reads_the_subject_and_both_forms_of_time() {
        for (first, last, known) in [(2020, 2049, Some(2020)), (1, 9999, None), (1960, 2050, None)]
        {
            let parsed = Certificate::parse(&valid_between(first, last)).unwrap();
            assert_eq!(parsed.subject, "CN=localhost, O=Bäckerei");
            assert_eq!(parsed.not_before.map(|it| it.year()), known);
            assert_eq!(parsed.not_after.to_string(), format!("{last}-02-03T00:00:00Z"));
        }
    }

    #[test]
    fn damage_causes_no_panic() {
        let bytes = valid_between(2020, 2060);
        for at in 0..bytes.len() {
            assert!(Certificate::parse(&bytes[..at]).is_err());
            for bit in 0..8 {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << bit;
                drop(Certificate::parse(&damaged));
            }
        }
    }
}
