//! Recognizes keys and certificates in unsupported formats and suggests a conversion to PEM.

use std::borrow::Cow;
use std::path::Path;

use waybill_ops::text;
use waybill_protocol::internal::shell::quote_path;

/// Strips byte order marks, foreign line endings and indentation from a PEM text.
pub(super) fn tidy(bytes: &[u8]) -> Cow<'_, [u8]> {
    let is_clean = bytes.starts_with(b"-----BEGIN ")
        && !bytes.iter().any(|byte| matches!(byte, b'\r' | b'\t'));
    if is_clean && !bytes.windows(2).any(|pair| pair == b"\n ") {
        return bytes.into();
    }
    let Ok(text) = text::decode(bytes.to_owned()) else { return bytes.into() };
    let lines: Vec<&str> =
        text.split(['\n', '\r']).map(|line| line.trim().trim_start_matches('\u{feff}')).collect();
    lines.join("\n").into_bytes().into()
}

/// Describes an unusable key file and its remedy. Returns `None` for an unknown format.
pub(super) fn describe_key(path: &Path, bytes: &[u8]) -> Option<String> {
    let (file, output) = file_and_output(path);
    let pem = tidy(bytes);
    let has = |what: &str| contains(&pem, what);
    Some(match Der::of(bytes) {
        _ if has("BEGIN ENCRYPTED PRIVATE KEY") || has("4,ENCRYPTED") => {
            format!(
                "is encrypted with a password; decrypt it with: openssl pkey -in {file} -out {output}"
            )
        }
        Some(Der::EncryptedKey) => {
            let command = format!("openssl pkcs8 -inform DER -in {file} -out {output}");
            format!(
                "is encrypted with a password, and binary (DER); decrypt and convert it with: {command}"
            )
        }
        Some(Der::Key) => {
            format!(
                "is binary (DER); convert it to PEM with: openssl pkey -inform DER -in {file} -out {output}"
            )
        }
        Some(Der::Archive) => {
            let command = format!("openssl pkcs12 -in {file} -nocerts -nodes -out {output}");
            format!("is a PKCS#12 archive; extract the key with: {command}")
        }
        Some(Der::KeyStore) => key_store(&file),
        Some(Der::Certificate) => "holds a certificate, not its private key".to_owned(),
        None if has("BEGIN OPENSSH PRIVATE KEY") => {
            format!("is an OpenSSH key; convert it to PEM with: ssh-keygen -p -m PEM -f {file}")
        }
        None if has("BEGIN CERTIFICATE") => "holds a certificate, not its private key".to_owned(),
        None if has("BEGIN PUBLIC KEY") => "holds a public key, not the private one".to_owned(),
        None => return None,
    })
}

/// Describes an unusable certificate file and its remedy. Returns `None` for an unknown format.
pub(super) fn describe_certificate(path: &Path, bytes: &[u8]) -> Option<String> {
    let (file, output) = file_and_output(path);
    let pem = tidy(bytes);
    let has = |what: &str| contains(&pem, what);
    Some(match Der::of(bytes) {
        Some(Der::Certificate) => {
            format!(
                "is binary (DER); convert it to PEM with: openssl x509 -inform DER -in {file} -out {output}"
            )
        }
        Some(Der::Archive) => {
            let command = format!("openssl pkcs12 -in {file} -nokeys -out {output}");
            format!("is a PKCS#12 archive; extract the certificates with: {command}")
        }
        Some(Der::KeyStore) => key_store(&file),
        Some(Der::Key | Der::EncryptedKey) => "holds a private key, not a certificate".to_owned(),
        None if has("BEGIN PKCS7") => {
            let command = format!("openssl pkcs7 -print_certs -in {file} -out {output}");
            format!("is a PKCS#7 bundle; extract the certificates with: {command}")
        }
        None if has("BEGIN TRUSTED CERTIFICATE") => {
            format!(
                "is a certificate in OpenSSL's own format; convert it with: openssl x509 -in {file} -out {output}"
            )
        }
        None if has("BEGIN CERTIFICATE REQUEST") || has("BEGIN NEW CERTIFICATE REQUEST") => {
            "holds the request for a certificate, which an authority has yet to sign".to_owned()
        }
        None if has("PRIVATE KEY-----") => "holds a private key, not a certificate".to_owned(),
        None => return None,
    })
}

fn key_store(file: &str) -> String {
    let command = format!(
        "keytool -importkeystore -srckeystore {file} -destkeystore {file}.p12 -deststoretype PKCS12"
    );
    format!("is a Java key store; convert it to PKCS#12, for openssl pkcs12, with: {command}")
}

/// The content of a binary file.
#[derive(Debug, PartialEq, Eq)]
enum Der {
    Key,
    EncryptedKey,
    Certificate,
    Archive,
    KeyStore,
}

impl Der {
    /// Detects the content from the first bytes.
    fn of(bytes: &[u8]) -> Option<Self> {
        if bytes.starts_with(&[0xfe, 0xed, 0xfe, 0xed]) {
            return Some(Self::KeyStore);
        }
        let inside = inside_sequence(bytes)?;
        match inside {
            // These formats begin with a version number.
            [2, 1, 3, ..] => Some(Self::Archive),
            [2, 1, 0 | 1, ..] => Some(Self::Key),
            _other => match inside_sequence(inside)? {
                // An algorithm identifier, or the version of a certificate.
                [6, ..] => Some(Self::EncryptedKey),
                [0xa0, 3, 2, 1, ..] => Some(Self::Certificate),
                _other => None,
            },
        }
    }
}

/// Returns the bytes after the header of an ASN.1 sequence.
fn inside_sequence(bytes: &[u8]) -> Option<&[u8]> {
    match bytes {
        [0x30, short @ ..=0x7f, inside @ ..] if *short > 0 => Some(inside),
        [0x30, long @ 0x81..=0x84, rest @ ..] => rest.get(usize::from(long & 0x7f)..),
        _other => None,
    }
}

fn contains(text: &[u8], data: &str) -> bool {
    text.windows(data.len()).any(|window| window == data.as_bytes())
}

/// Returns the input and the output of a conversion, quoted for a shell.
fn file_and_output(path: &Path) -> (String, String) {
    let output = format!("{}.pem", path.display());
    (quote_path(path), quote_path(Path::new(&output)))
}
