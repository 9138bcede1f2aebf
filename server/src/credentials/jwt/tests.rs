//! Claims and key files of JSON Web Tokens. `tests/peers/auth.rs` has the files that only OpenSSL writes.

use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use kvd_tls::issue::{Issued, Order, self_signed};
use pkcs8::PrivateKeyInfoRef;
use sec1::{LineEnding, pem};

use super::*;

/// Tokens with key files of this content.
fn tokens(method: &str, private: Option<&str>, public: Option<&str>) -> anyhow::Result<JwtTokens> {
    let folder = tempfile::tempdir()?;
    let file = |name: &str, content: &str| {
        fs::write(folder.path().join(name), content).unwrap();
        folder.path().join(name)
    };
    let tokens = JwtTokens::new(JwtConfig {
        method: method.to_owned(),
        private_key: private.map(|content| file("private", content)),
        public_key: public.map(|content| file("public", content)),
        ttl: Duration::from_secs(600),
    })?;
    Ok(tokens)
}

fn refusal(method: &str, private: Option<&str>, public: Option<&str>) -> String {
    format!("{:#}", tokens(method, private, public).err().unwrap())
}

fn pair() -> Issued {
    self_signed(&Order { days: 0..1, ..Default::default() }).unwrap()
}

#[test]
fn an_empty_secret_is_refused() {
    for method in ["HS256", "HS384", "HS512"] {
        for secret in [None, Some(""), Some("\n")] {
            assert!(refusal(method, secret, None).contains("missing or empty"), "{secret:?}");
        }
    }
    for method in ["RS256", "PS384", "ES256", "ES512", "EdDSA"] {
        assert!(refusal(method, Some(""), None).contains("missing or empty"), "{method}");
    }
}

#[test]
fn either_key_is_enough() {
    let Issued { certificate, key } = pair();
    let pkcs8 = pem::decode_vec(key.as_bytes()).unwrap().1;
    let sec1 = PrivateKeyInfoRef::try_from(pkcs8.as_slice()).unwrap().private_key.as_bytes();
    let sec1 = pem::encode_string("EC PRIVATE KEY", LineEnding::CRLF, sec1).unwrap();
    let checker = tokens("ES256", None, Some(&certificate)).unwrap();
    assert_eq!(checker.issue("anna", 3), None);
    for (private, public) in [(&key, None), (&sec1, None), (&sec1, Some(certificate.as_str()))] {
        let issuer = tokens("ES256", Some(private), public).unwrap();
        let token = issuer.issue("anna", 3).unwrap();
        let anna = Some(Actor { user: "anna".to_owned(), auth_revision: 3 });
        assert_eq!((issuer.open(&token), checker.open(&token)), (anna.clone(), anna));
    }
    let stranger = tokens("ES256", Some(&pair().key), None).unwrap();
    assert_eq!(checker.open(&stranger.issue("anna", 3).unwrap()), None);
}

#[test]
fn keys_must_fit_each_other_and_the_method() {
    let (one, other) = (pair(), pair());
    let said = refusal("ES256", Some(&one.key), Some(&other.certificate));
    assert!(said.contains("do not belong together"), "{said}");
    for method in ["RS256", "PS512", "ES384", "ES512", "EdDSA"] {
        assert!(refusal(method, Some(&one.key), None).contains("has no private"), "{method}");
        let said = refusal(method, None, Some(&one.certificate));
        assert!(said.contains("has no public"), "{method}: {said}");
    }
    assert!(refusal("none", Some("secret"), None).contains("sign-method is one of"));
}

#[test]
fn other_programs_issue_and_check_tokens() {
    let tokens = tokens("HS384", Some("secret"), None).unwrap();
    let (key, rules) = (DecodingKey::from_secret(b"secret"), Validation::new(Algorithm::HS384));
    let read = jsonwebtoken::decode::<Value>(&tokens.issue("anna", 3).unwrap(), &key, &rules);
    let claims = read.unwrap().claims;
    assert_eq!((&claims["username"], &claims["revision"]), (&json!("anna"), &json!(3)));
    let key = EncodingKey::from_secret(b"secret");
    let signed = |method| jsonwebtoken::encode(&Header::new(method), &claims, &key).unwrap();
    assert!(tokens.open(&signed(Algorithm::HS384)).is_some());
    assert!(tokens.open(&signed(Algorithm::HS256)).is_none());
}

#[test]
fn times_and_revisions_are_numbers_without_a_sign() {
    let accepts = |claim: &str, value: Value| {
        let mut claims = json!({ "username": "anna", "revision": 3 });
        claims[claim] = value;
        actor(&claims, 1000.0).is_some()
    };
    for claim in ["exp", "nbf", "revision"] {
        for wrong in [json!("5"), json!("5000"), json!(-1), json!(null), json!(true), json!([5])] {
            assert!(!accepts(claim, wrong.clone()), "{claim}: {wrong}");
        }
    }
    assert!(accepts("exp", json!(1000.5)) && !accepts("exp", json!(1000)));
    assert!(accepts("nbf", json!(1000)) && !accepts("nbf", json!(1000.5)));
    assert!(accepts("revision", json!(3.0)) && accepts("aud", json!("others")));
    assert!(!accepts("username", json!(5)) && actor(&json!([]), 1000.0).is_none());
}
