//! The fields of an X.509 certificate that name a user, or that logs and metrics show. rustls verifies it.

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{DateTime, Decode, ErrorKind, Reader, SliceReader, Tag, TagNumber, Tagged};
use velodrome_config::CertificateUser;

/// The encoded start of the identifiers 2.5.4.n, and the usual name for each n.
const ATTRIBUTE_PREFIX: [u8; 2] = [0x55, 4];
const ATTRIBUTES: [(u8, &str); 7] =
    [(3, "CN"), (5, "serialNumber"), (6, "C"), (7, "L"), (8, "ST"), (10, "O"), (11, "OU")];

const COMMON_NAME: [u8; 3] = [0x55, 4, 3];
const SUBJECT_ALT_NAME: [u8; 3] = [0x55, 29, 17];
/// The tag of a certificate's extensions, and that of a URI among alternative names.
const EXTENSIONS: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(3) };
const URI: Tag = Tag::ContextSpecific { constructed: false, number: TagNumber(6) };

/// The encoded identifiers of the curves and key types that OpenSSL offers and rustls does not.
const UNSUPPORTED_KEYS: [(&[u8], &str); 9] = [
    (&[0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 1], "the curve P-192"),
    (&[0x2b, 0x81, 4, 0, 33], "the curve P-224"),
    (&[0x2b, 0x81, 4, 0, 10], "the curve secp256k1"),
    (&[0x2b, 0x24, 3, 3, 2, 8, 1, 1, 7], "the curve brainpoolP256r1"),
    (&[0x2b, 0x24, 3, 3, 2, 8, 1, 1, 11], "the curve brainpoolP384r1"),
    (&[0x2b, 0x24, 3, 3, 2, 8, 1, 1, 13], "the curve brainpoolP512r1"),
    (&[0x2b, 0x65, 113], "the curve Ed448"),
    (&[0x2a, 0x86, 0x48, 0xce, 0x38, 4, 1], "DSA"),
    (&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 10], "RSA-PSS"),
];

pub(super) struct Certificate {
    /// Such as `O=Example, CN=localhost`.
    pub(super) subject: String,
    /// `None` for a time before 1970.
    pub(super) not_before: Option<DateTime>,
    pub(super) not_after: DateTime,
    /// The contents of its public key's `AlgorithmIdentifier`.
    pub(super) key_algorithm: Vec<u8>,
}

impl Certificate {
    /// Reads the layout of RFC 5280, section 4.1.
    pub(super) fn parse(bytes: &[u8]) -> der::Result<Self> {
        let ([_serial_number, _algorithm, _issuer, validity, subject, key], _) = fields(bytes)?;
        let [key_algorithm] = first(&children(key)?)?;
        let [not_before, not_after] = first(&children(validity)?)?.map(time);
        Ok(Self {
            subject: name(subject)?,
            not_before: not_before.ok(),
            not_after: not_after?,
            key_algorithm: key_algorithm.value().to_vec(),
        })
    }

    /// What to call its key's curve or type, if that is not supported.
    pub(super) fn unsupported_key_name(&self) -> &'static str {
        let is_in_key = |id: &[u8]| self.key_algorithm.windows(id.len()).any(|part| part == id);
        let found = UNSUPPORTED_KEYS.into_iter().find(|(id, _)| is_in_key(id));
        found.map_or("an unknown curve or algorithm", |(_, name)| name)
    }
}

/// The names in a certificate that `field` selects.
pub(super) fn user_names(bytes: &[u8], field: CertificateUser) -> der::Result<Vec<String>> {
    let mut names = Vec::new();
    match field {
        CertificateUser::Off => {}
        CertificateUser::CommonName => {
            let ([.., subject, _], _) = fields(bytes)?;
            let found = attributes(subject)?.into_iter().find(|[id, _]| id.value() == COMMON_NAME);
            names.extend(found.map(|[_, value]| value));
        }
        CertificateUser::Uri => {
            for extension in fields(bytes)?.1.map(children).transpose()?.unwrap_or_default() {
                if let [id, .., value] = children(extension)?[..]
                    && id.value() == SUBJECT_ALT_NAME
                {
                    names = children(AnyRef::from_der(value.value())?)?;
                    names.retain(|name| name.tag() == URI);
                }
            }
        }
    }
    Ok(names.iter().map(|name| String::from_utf8_lossy(name.value()).into_owned()).collect())
}

/// A certificate's mandatory fields, and its list of extensions.
fn fields(bytes: &[u8]) -> der::Result<([AnyRef<'_>; 6], Option<AnyRef<'_>>)> {
    let [signed] = first(&children(AnyRef::from_der(bytes)?)?)?;
    let mut fields = children(signed)?;
    let extensions = fields.iter().find(|field| field.tag() == EXTENSIONS);
    let extensions = extensions.map(|tagged| AnyRef::from_der(tagged.value())).transpose()?;
    // These are optional, among them the version.
    fields.retain(|field| !field.tag().is_context_specific());
    Ok((first(&fields)?, extensions))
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
    for [kind, value] in attributes(sets)? {
        let number = kind.value().strip_prefix(&ATTRIBUTE_PREFIX);
        let value = String::from_utf8_lossy(value.value());
        parts.push(match ATTRIBUTES.iter().find(|(it, _)| number == Some(&[*it])) {
            Some((_, label)) => format!("{label}={value}"),
            None => value.into_owned(),
        });
    }
    Ok(parts.join(", "))
}

/// The identifier and the value of each attribute of a name.
fn attributes(sets: AnyRef<'_>) -> der::Result<Vec<[AnyRef<'_>; 2]>> {
    let mut attributes = Vec::new();
    for set in children(sets)? {
        for attribute in children(set)? {
            attributes.push(first(&children(attribute)?)?);
        }
    }
    Ok(attributes)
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
                drop(user_names(&damaged, CertificateUser::Uri));
            }
        }
    }
}
