//! A REST API that requires a client certificate and a password.

use super::fixture::{read_request, respond};
use openssl::asn1::Asn1Time;
use openssl::bn::BigNum;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::rsa::Rsa;
use openssl::ssl::{SslAcceptor, SslFiletype, SslMethod, SslVerifyMode};
use openssl::symm::Cipher;
use openssl::x509::extension::{BasicConstraints, SubjectAlternativeName};
use openssl::x509::{X509Builder, X509NameBuilder};
use std::net::TcpListener;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};

/// Writes `NAME.crt`, `NAME.key` and `NAME.locked` (password `secret`). The certificate serves as CA, server and
/// client.
pub fn certificate(dir: &Path, name: &str) {
    let key = PKey::from_rsa(Rsa::generate(2048).unwrap()).unwrap();
    let mut subject = X509NameBuilder::new().unwrap();
    subject.append_entry_by_text("CN", name).unwrap();
    let subject = subject.build();
    let mut builder = X509Builder::new().unwrap();
    builder.set_version(2).unwrap();
    builder.set_serial_number(&BigNum::from_u32(1).unwrap().to_asn1_integer().unwrap()).unwrap();
    builder.set_subject_name(&subject).unwrap();
    builder.set_issuer_name(&subject).unwrap();
    builder.set_pubkey(&key).unwrap();
    builder.set_not_before(&Asn1Time::days_from_now(0).unwrap()).unwrap();
    builder.set_not_after(&Asn1Time::days_from_now(2).unwrap()).unwrap();
    builder.append_extension(BasicConstraints::new().critical().ca().build().unwrap()).unwrap();
    let names = SubjectAlternativeName::new().ip("127.0.0.1").build(&builder.x509v3_context(None, None)).unwrap();
    builder.append_extension(names).unwrap();
    builder.sign(&key, MessageDigest::sha256()).unwrap();
    let write = |end: &str, text: Vec<u8>| std::fs::write(dir.join(format!("{name}.{end}")), text).unwrap();
    write("crt", builder.build().to_pem().unwrap());
    write("key", key.private_key_to_pem_pkcs8().unwrap());
    write("locked", key.private_key_to_pem_pkcs8_passphrase(Cipher::aes_256_cbc(), b"secret").unwrap());
}

/// Responds with 200 to all clients, or only to those with a certificate signed by `ours`. Returns the port and the
/// request heads.
pub fn serve(dir: &Path, with_clients: bool) -> (u16, Receiver<String>) {
    let mut acceptor = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls_server()).unwrap();
    acceptor.set_certificate_file(dir.join("ours.crt"), SslFiletype::PEM).unwrap();
    acceptor.set_private_key_file(dir.join("ours.key"), SslFiletype::PEM).unwrap();
    if with_clients {
        acceptor.set_ca_file(dir.join("ours.crt")).unwrap();
        acceptor.set_verify(SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT);
    }
    let acceptor = acceptor.build();
    let listener = TcpListener::bind("0.0.0.0:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let Ok(mut stream) = acceptor.accept(stream) else { continue };
            let Some((request, head, _)) = read_request(&mut stream) else { continue };
            respond(&mut stream, 200, "{}");
            stream.shutdown().ok();
            sender.send(format!("{request}\n{head}")).ok();
        }
    });
    (port, receiver)
}
