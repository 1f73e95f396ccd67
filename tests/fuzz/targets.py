"""The table of all fuzz targets."""

from tests.fuzz import bodies, identities, minio, peers, volumes
from tests.fuzz.harness import FuzzTarget
from tests.support.fuzz import head_grammar, heads

TARGETS = {
    "http": FuzzTarget(heads.serve_connection, heads.connection_seeds, 20 << 10),
    "http-head": FuzzTarget(head_grammar.parse_by_grammar, head_grammar.head_seeds),
    "sigv4": FuzzTarget(heads.verify_version_4, heads.version_4_seeds),
    "sigv2": FuzzTarget(heads.verify_version_2, heads.version_2_seeds),
    "xml": FuzzTarget(bodies.send_document, bodies.document_seeds, 64 << 10),
    "aws-chunked": FuzzTarget(bodies.send_chunks, bodies.chunk_seeds),
    "form": FuzzTarget(bodies.send_form, bodies.form_seeds, 64 << 10),
    "post-policy": FuzzTarget(bodies.send_post_policy, bodies.post_policy_seeds, 40 << 10),
    "policy": FuzzTarget(bodies.send_policy, bodies.policy_seeds, 20 << 10),
    "sts": FuzzTarget(identities.send_sts_form, identities.sts_form_seeds, 32 << 10),
    "id-token": FuzzTarget(identities.verify_token, identities.token_seeds, 20 << 10),
    "minio-export": FuzzTarget(minio.import_export, minio.export_seeds),
    "minio-policy": FuzzTarget(minio.translate, minio.policy_seeds, 20 << 10),
    "minio-message": FuzzTarget(minio.decrypt, minio.message_seeds, 40 << 10),
    "minio-xl-meta": FuzzTarget(volumes.read_key, volumes.xl_meta_seeds),
    "minio-own-file": FuzzTarget(volumes.read_own_file, volumes.own_file_seeds),
    "peer-framing": FuzzTarget(peers.receive_call_frames, peers.call_frame_seeds),
    "peer-mux": FuzzTarget(peers.receive_mux_frames, peers.mux_frame_seeds),
    "peer-greeting": FuzzTarget(peers.receive_hello, peers.hello_seeds, 256),
    "peer-rpc": FuzzTarget(peers.decode_rpc, peers.rpc_seeds),
    "peer-join": FuzzTarget(peers.decode_join_message, peers.join_seeds),
    "peer-datagram": FuzzTarget(peers.receive_datagram, peers.datagram_seeds, 2048),
}
