//! Printers for ClusterTrustBundles and PodCertificateRequests.

use serde_json::Value;

use skein_base::time::Wall;

use super::format::{NONE, labels, or};
use super::printer::{Column, NAME, Printer, name, text, wide};

const SIGNER: Column = text("SignerName", "The name of the signer.");

pub(super) const TRUST_BUNDLES: Printer =
    Printer { columns: &[NAME, SIGNER], cells: |o, _| vec![name(o), or(&o["spec"]["signerName"], NONE).into()] };

pub(super) const POD_REQUESTS: Printer = Printer {
    columns: &[
        NAME,
        text("PodName", "The pod that gets the certificate."),
        text("ServiceAccountName", "The service account of the pod."),
        text("NodeName", "The node of the pod."),
        SIGNER,
        text("State", "Whether the request is pending, issued, denied or failed."),
        wide(text("UnverifiedUserAnnotations", "What the pod's author passes to the signer.")),
    ],
    cells: pod_request,
};

fn pod_request(request: &Value, _now: Wall) -> Vec<Value> {
    let spec = &request["spec"];
    let mut cells = vec![name(request)];
    cells.extend(["podName", "serviceAccountName", "nodeName", "signerName"].map(|field| or(&spec[field], "").into()));
    cells.push(or(&request["status"]["conditions"][0]["type"], "Pending").into());
    cells.push(labels(&spec["unverifiedUserAnnotations"]).into());
    cells
}
