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
};

pub(super) const SIGNER: &str = "kubernetes.io/kubelet-serving";
const NODES: &str = "system:nodes";
const USAGES: [&str; 3] = ["digital signature", "key encipherment", "server auth"];

/// Returns `None` if the request is for another signer, or has been approved or denied.
pub(super) fn pending(object: &CertificateSigningRequest) -> Option<ServingRequest> {
    let conditions = object.status.as_ref().and_then(|it| it.conditions.as_ref());
    if object.spec.signer_name != SIGNER || conditions.is_some_and(|it| !it.is_empty()) {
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

/// Copies the subject alternative names into `request`. Returns the first defect.
fn read_names(
    object: &CertificateSigningRequest,
    request: &mut ServingRequest,
) -> Result<(), &'static str> {
    let require = |is_valid: bool, defect| is_valid.then_some(()).ok_or(defect);
    let spec = &object.spec;
    // The name is passed to a script, and the API server accepts almost any.
    let is_plain = |it: char| it.is_ascii_alphanumeric() || it == '-';
    require(
        request.name.starts_with("csr-") && request.name.chars().all(is_plain),
        "its name is not one that a kubelet generates",
    )?;
    require(
        spec.groups.iter().flatten().any(|it| it == NODES),
        "the requester is not in the group system:nodes",
    )?;
    let mut usages = spec.usages.iter().flatten();
    require(
        usages.all(|it| USAGES.contains(&it.as_str())),
        "it asks for usages other than those of a server",
    )?;

    let malformed = "it is not a valid PKCS #10 request";
    let (rest, pem) = parse_x509_pem(&spec.request.0).map_err(|_| malformed)?;
    // Another parser must not be able to find a different request in the same text.
    require(
        spec.request
            .0
            .starts_with(b"-----BEGIN CERTIFICATE REQUEST-----\n")
            && rest.trim_ascii().is_empty(),
        malformed,
    )?;
    let (_, parsed) = X509CertificationRequest::from_der(&pem.contents).map_err(|_| malformed)?;
    let info = &parsed.certification_request_info;
    let subject = &info.subject;
    let has_only =
        |mut values: Vec<&str>, expected| values.pop() == Some(expected) && values.is_empty();
    let [common_names, organizations] = [
        subject.iter_common_name().collect::<Vec<_>>(),
        subject.iter_organization().collect(),
    ]
    .map(|all| {
        all.iter()
            .map(|it| it.as_str().unwrap_or_default())
            .collect()
    });
    require(
        has_only(common_names, &request.requester) && has_only(organizations, NODES),
        "its subject is not the requester",
    )?;
    // Go merges the extensions of all attributes, whereas `requested_extensions` reads the first.
    require(info.attributes().len() <= 1, malformed)?;
    for extension in parsed.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(names) = extension else {
            return Err("it asks for an extension other than alternative names");
        };
        for name in &names.general_names {
            match name {
                GeneralName::DNSName(name) => request.dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => {
                    let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                    let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
                    request.addresses.push(address.map_err(|_| malformed)?);
                }
                _ => return Err("it has a name that is neither a DNS name nor an IP address"),
            }
        }
    }
    Ok(())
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
        assert_eq!(read(KUBELET, |it| it["status"] = denied.clone()), None);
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
            let request = read(KUBELET, |it| {
                *it.pointer_mut(pointer).unwrap() = value.clone();
            });
            assert!(request.unwrap().defect.is_some(), "{pointer}");
        }
    }
}
