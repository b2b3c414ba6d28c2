//! Reads a kubelet's request for a serving certificate.
//!
//! The requirements are those of the signer `kubernetes.io/kubelet-serving`, from "Certificates and
//! Certificate Signing Requests" in the Kubernetes reference.

use std::net::IpAddr;

use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use pooldeck_model::cluster::serving_request::ServingRequest;
use x509_parser::{
    certification_request::X509CertificationRequest,
    extensions::{GeneralName, ParsedExtension},
    pem::parse_x509_pem,
    prelude::FromDer,
    x509::{AttributeTypeAndValue, X509Name},
};

pub(super) const SIGNER: &str = "kubernetes.io/kubelet-serving";
const NODES: &str = "system:nodes";
const USAGES: [&str; 3] = ["digital signature", "key encipherment", "server auth"];
const PEM_HEADER: &[u8] = b"-----BEGIN CERTIFICATE REQUEST-----\n";
const MALFORMED: &str = "it is not a valid PKCS #10 request";

/// Returns `None` if the request is for another signer, or has been approved or denied.
pub(super) fn pending(object: &CertificateSigningRequest) -> Option<ServingRequest> {
    let conditions = object
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_ref());
    if object.spec.signer_name != SIGNER
        || conditions.is_some_and(|conditions| !conditions.is_empty())
    {
        return None;
    }

    let mut request = ServingRequest {
        name: object.metadata.name.clone()?,
        uid: object.metadata.uid.clone()?,
        created: object.metadata.creation_timestamp.as_ref()?.0,
        requester: object.spec.username.clone()?,
        ..ServingRequest::default()
    };
    request.defect = read_names(object, &mut request).err().map(str::to_owned);
    Some(request)
}

/// Checks that this is a request that a kubelet would make for itself, and copies its subject
/// alternative names into `request`. Returns the first defect.
fn read_names(
    object: &CertificateSigningRequest,
    request: &mut ServingRequest,
) -> Result<(), &'static str> {
    check_object(object, &request.name)?;

    let text = &object.spec.request.0;
    let (rest, pem) = parse_x509_pem(text).map_err(|_| MALFORMED)?;
    // Another parser must not be able to find a different request in the same text.
    if !text.starts_with(PEM_HEADER) || !rest.trim_ascii().is_empty() {
        return Err(MALFORMED);
    }

    let (_, parsed) = X509CertificationRequest::from_der(&pem.contents).map_err(|_| MALFORMED)?;
    let info = &parsed.certification_request_info;
    if !is_subject_of_node(&info.subject, &request.requester) {
        return Err("its subject is not the requester");
    }

    // Go merges the extensions of all attributes, whereas `requested_extensions` reads the first.
    // The signer could therefore see names that were not read here.
    if info.attributes().len() > 1 {
        return Err(MALFORMED);
    }

    for extension in parsed.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(names) = extension else {
            return Err("it asks for an extension other than alternative names");
        };
        for name in &names.general_names {
            match name {
                GeneralName::DNSName(name) => request.dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => {
                    request.addresses.push(ip_address(bytes).ok_or(MALFORMED)?);
                }
                _ => return Err("it has a name that is neither a DNS name nor an IP address"),
            }
        }
    }
    Ok(())
}

/// Checks the fields of the API object, apart from the PKCS #10 request in it.
fn check_object(object: &CertificateSigningRequest, name: &str) -> Result<(), &'static str> {
    // The name is passed to a script, and the API server accepts almost any.
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if !name.starts_with("csr-") || !is_plain {
        return Err("its name is not one that a kubelet generates");
    }

    let mut groups = object.spec.groups.iter().flatten();
    if !groups.any(|group| group == NODES) {
        return Err("the requester is not in the group system:nodes");
    }

    let mut usages = object.spec.usages.iter().flatten();
    if !usages.all(|usage| USAGES.contains(&usage.as_str())) {
        return Err("it asks for usages other than those of a server");
    }

    Ok(())
}

/// Returns whether the only common name is `requester` and the only organization is `system:nodes`.
fn is_subject_of_node(subject: &X509Name<'_>, requester: &str) -> bool {
    let common_names = subject.iter_common_name().map(attribute_text);
    let organizations = subject.iter_organization().map(attribute_text);
    common_names.eq([requester]) && organizations.eq([NODES])
}

fn attribute_text<'a>(attribute: &'a AttributeTypeAndValue<'_>) -> &'a str {
    attribute.as_str().unwrap_or_default()
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Some(IpAddr::from(v4));
    }
    <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from)
}

#[cfg(test)]
mod tests {
    use base64::{Engine, prelude::BASE64_STANDARD};
    use serde_json::{Value, json};

    use super::*;

    const KUBELET: &str = include_str!("testdata/kubelet.csr");

    fn read(pem: &str, change: impl Fn(&mut Value)) -> Option<ServingRequest> {
        let mut object = json!({
            "metadata": {"name": "csr-a", "uid": "1", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {
                "request": BASE64_STANDARD.encode(pem),
                "signerName": SIGNER,
                "username": "system:node:s01",
                "groups": [NODES, "system:authenticated"],
                "usages": ["digital signature", "server auth"],
            },
        });
        change(&mut object);
        pending(&serde_json::from_value(object).unwrap())
    }

    #[test]
    fn reads_the_names_of_a_pending_request() {
        let request = read(KUBELET, |_| ()).unwrap();
        assert_eq!(request.defect, None);
        assert_eq!(request.dns_names, ["s01"]);
        assert_eq!(request.addresses, [IpAddr::from([10, 0, 0, 1])]);
        let denied = json!({"conditions": [{"type": "Denied", "status": "True"}]});
        assert_eq!(
            read(KUBELET, |object| object["status"] = denied.clone()),
            None
        );
    }

    #[test]
    fn anything_that_a_kubelet_would_not_request_is_a_defect() {
        let (uri, ca) = (
            include_str!("testdata/uri.csr"),
            include_str!("testdata/ca.csr"),
        );
        let masters = include_str!("testdata/masters.csr");
        for pem in [uri, ca, masters, "text", &format!("{KUBELET}{masters}")] {
            assert!(read(pem, |_| ()).unwrap().defect.is_some(), "{pem}");
        }
        for (pointer, value) in [
            ("/spec/username", json!("system:node:s02")),
            ("/spec/groups", json!([])),
            ("/spec/usages", json!(["client auth"])),
            ("/metadata/name", json!("csr-a b")),
        ] {
            let request = read(KUBELET, |object| {
                *object.pointer_mut(pointer).unwrap() = value.clone();
            });
            assert!(request.unwrap().defect.is_some(), "{pointer}");
        }
    }
}
