//! The calls between nodes that rotate the CA.

use crate::ca::{CaPeerRequest, CaPeerResponse, CaRequest, CaStatus, Reissued};
use crate::call::table::{PeerCall, calls};
use crate::peer::{PeerRequest, PeerResponse};
use crate::sign_in::IdentityId;
use bytes::Bytes;
use dfs_core::types::{CaGeneration, Uid};

calls! {
    impl PeerCall;
    CaPeerRequest in PeerRequest: inner => PeerRequest::Ca(inner);
    CaPeerResponse in PeerResponse: PeerResponse::Ca(inner) => inner;

    ManageCa { request: CaRequest, issuer: CaGeneration } -> CaStatus { Status(status) => *status }
    ReissueUser { subject: String, identity: IdentityId, request: Bytes, issuer: CaGeneration }
        -> Reissued { Reissued(reissued) => reissued }
    StoreCaStep { view: u64, kek: Option<[u8; 32]>, certificate: Option<Bytes> }
        -> Option<Bytes> { Stored(request) => request }
    CipherOfCa(generation: CaGeneration) -> [u8; 32] { Cipher(key) => key }
    CertifyVolume(uid: Uid) -> Reissued { Reissued(issued) => issued }
}
