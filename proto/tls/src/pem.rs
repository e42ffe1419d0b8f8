//! Certificates and private keys in PEM files. Every error names its file.

use std::fs::{self, File};
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use rustls::DistinguishedName;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::algorithms::signing_key;
use crate::chain::{TrustStore, anchor};
use crate::rewrite::{Rewritten, Role};
use crate::{Certificate, Error};

/// Many times the size of a system's CA bundle.
const FILE_MAX: u64 = 4 << 20;

/// The most bytes of CA names in a handshake. The protocol allows 64 KiB, and Java refuses a message above 32 KiB.
const SUBJECTS_MAX: usize = 30 * 1024;

/// The content of a PEM file.
#[derive(Clone, PartialEq, Eq)]
pub struct Pem {
    path: PathBuf,
    bytes: Vec<u8>,
}

impl fmt::Debug for Pem {
    /// Leaves out the content, which may be a key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pem").field(&self.path).finish()
    }
}

impl Pem {
    /// Content from elsewhere than a file. `name` stands for it in errors.
    pub fn new(name: impl Into<PathBuf>, bytes: impl Into<Vec<u8>>) -> Self {
        Self { path: name.into(), bytes: bytes.into() }
    }

    /// Reads a file.
    pub fn read(path: impl Into<PathBuf>) -> Result<Self, Error> {
        let (path, mut bytes) = (path.into(), Vec::new());
        let read = fs::metadata(&path).and_then(|file| {
            // Opening a pipe would block.
            if !file.is_file() || file.len() > FILE_MAX {
                return Err(io::Error::other("it is not a regular file of at most 4 MiB"));
            }
            File::open(&path)?.take(FILE_MAX).read_to_end(&mut bytes)
        });
        match read {
            Ok(_) => Ok(Self { path, bytes }),
            Err(source) => Err(Error::Read { path, source }),
        }
    }

    /// Reads the readable files of a directory that contain a certificate, sorted by name.
    pub fn read_dir(path: impl Into<PathBuf>) -> Result<Vec<Self>, Error> {
        let path = path.into();
        let entries = fs::read_dir(&path).map_err(|source| Error::Read { path, source })?;
        let files = entries.flatten().filter_map(|entry| Self::read(entry.path()).ok());
        let mut files: Vec<_> = files.filter(|file| file.contains("BEGIN CERTIFICATE-")).collect();
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(files)
    }

    /// An error about this file.
    pub fn invalid(&self, reason: impl Into<String>) -> Error {
        Error::Invalid { path: self.path.clone(), reason: reason.into() }
    }

    fn contains(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.bytes).contains(text)
    }

    /// At least one certificate.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        match CertificateDer::pem_slice_iter(&self.bytes).collect::<Result<Vec<_>, _>>() {
            Ok(found) if found.is_empty() => Err(self.invalid("it contains no PEM certificate")),
            Ok(found) => Ok(found),
            Err(_) => Err(self.invalid("a PEM section is damaged or incomplete")),
        }
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>, Error> {
        PrivateKeyDer::from_pem_slice(&self.bytes).map_err(|_| match self.contains("ENCRYPTED") {
            true => self.invalid("the key is encrypted; decrypt it with `openssl pkey`"),
            false => self.invalid("it contains no PKCS#1, PKCS#8 or SEC1 private key"),
        })
    }
}

/// A certificate chain and its private key.
#[derive(Debug, Clone)]
pub struct Identity {
    pub(crate) resolver: Arc<SingleCertAndKey>,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    certificate: Certificate,
}

impl Identity {
    /// Checks that the key belongs to the first certificate of the chain.
    pub fn new(chain: &Pem, key: &Pem) -> Result<Self, Error> {
        let certificates = chain.certificates()?;
        let certificate = Certificate::parse(&certificates[0])
            .ok_or_else(|| chain.invalid("the certificate is damaged"))?;
        let unsupported = |error| chain.invalid(format!("the certificate is not supported: {error}"));
        let leaf = Rewritten::new(&certificates[0], Role::Leaf).map_err(unsupported)?;
        let parsed = webpki::EndEntityCert::try_from(&leaf.der).map_err(unsupported)?;
        let signer = signing_key(&key.private_key()?).ok_or_else(|| {
            key.invalid(
                "the key must be RSA of 2048 to 4096 bits (not of type RSA-PSS), ECDSA on P-256, P-384 or \
                 P-521, or Ed25519",
            )
        })?;
        if signer.public_key() != Some(parsed.subject_public_key_info()) {
            return Err(key.invalid(format!("the key does not match {}", chain.path.display())));
        }
        let pair = CertifiedKey::new(certificates.clone(), signer);
        Ok(Self { resolver: Arc::new(pair.into()), chain: certificates, certificate })
    }

    /// The first certificate of the chain.
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }
}

/// The certificate authorities to trust.
#[derive(Debug, Clone)]
pub struct Roots {
    pub(crate) store: Arc<TrustStore>,
    /// Sent to clients, which choose their certificate by them.
    pub(crate) subjects: Arc<[DistinguishedName]>,
    first_to_expire: Option<Certificate>,
}

impl Roots {
    /// Trusts every certificate in these files, within its validity, usage and constraints.
    pub fn new(files: &[Pem]) -> Result<Self, Error> {
        let mut trusted = Vec::new();
        for file in files {
            for der in file.certificates()? {
                let anchor = anchor(&der).map_err(|_| file.invalid("a CA certificate is damaged"))?;
                trusted.push((der, anchor));
            }
        }
        if trusted.is_empty() {
            return Err(Error::NoRoots);
        }
        let mut subjects =
            Vec::from_iter(trusted.iter().map(|(_, anchor)| DistinguishedName::in_sequence(&anchor.subject)));
        if subjects.iter().map(|name| 2 + name.as_ref().len()).sum::<usize>() > SUBJECTS_MAX {
            // A partial list would make some clients withhold a trusted certificate. An empty one allows any.
            subjects.clear();
        }
        let parsed = trusted.iter().filter_map(|(der, _)| Certificate::parse(der));
        Ok(Self {
            store: Arc::new(TrustStore::new(&trusted)),
            subjects: subjects.into(),
            first_to_expire: parsed.min_by_key(|certificate| certificate.not_after),
        })
    }

    /// The certificate that expires first.
    pub fn first_to_expire(&self) -> Option<&Certificate> {
        self.first_to_expire.as_ref()
    }
}
