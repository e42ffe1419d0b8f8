//! A throwaway certificate authority for `nuthatch dev --tls` and for tests. Its key never leaves memory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Issues certificates for `localhost`, which serve as both server and client certificates.
#[derive(Debug)]
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate, its key and its issuer, in PEM.
pub struct Issued {
    /// The authority's certificate.
    pub ca: String,
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

impl Authority {
    /// A new authority.
    pub fn generate() -> io::Result<Self> {
        let mut params = params("Nuthatch development CA", &[], SystemTime::now() + 365 * DAY)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let issuer = KeyPair::generate().and_then(|key| CertifiedIssuer::self_signed(params, key));
        issuer.map(Self).map_err(io::Error::other)
    }

    /// A certificate that is valid for a year.
    pub fn issue(&self, common_name: &str) -> io::Result<Issued> {
        self.issue_until(common_name, SystemTime::now() + 365 * DAY)
    }

    /// A certificate that is valid from yesterday until `expiry`.
    pub fn issue_until(&self, common_name: &str, expiry: SystemTime) -> io::Result<Issued> {
        let mut params = params(common_name, &["localhost", "127.0.0.1", "::1"], expiry)?;
        params.use_authority_key_identifier_extension = true;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let certificate = params.signed_by(&key, &self.0).map_err(io::Error::other)?;
        Ok(Issued { ca: self.0.pem(), certificate: certificate.pem(), key: key.serialize_pem() })
    }
}

fn params(common_name: &str, hosts: &[&str], expiry: SystemTime) -> io::Result<CertificateParams> {
    let hosts: Vec<_> = hosts.iter().map(|&host| host.to_owned()).collect();
    let mut params = CertificateParams::new(hosts).map_err(io::Error::other)?;
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = (SystemTime::now() - DAY).into();
    params.not_after = expiry.into();
    Ok(params)
}

/// Each file of [`Issued::write`], after the server option that names it.
const FILES: [(&str, &str); 3] =
    [("--tls-ca-cert-file", "ca.crt"), ("--tls-cert-file", "tls.crt"), ("--tls-key-file", "tls.key")];

impl Issued {
    /// Writes `ca.crt`, `tls.crt` and `tls.key`, readable only by their owner.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        fs::create_dir_all(directory)?;
        for ((_, name), content) in FILES.iter().zip([&self.ca, &self.certificate, &self.key]) {
            let path = directory.join(name);
            let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
            file.write_all(content.as_bytes())?;
        }
        Ok(())
    }
}

/// The server options for the files that [`Issued::write`] has put in a directory.
pub fn server_options(directory: &Path) -> Vec<String> {
    let option =
        |(option, name): (&str, &str)| [option.to_owned(), directory.join(name).display().to_string()];
    FILES.into_iter().flat_map(option).collect()
}
