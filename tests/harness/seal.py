"""An independent client for sealed calls to coordinators (common/net/seal.h). AES-GCM comes from libcrypto."""
import ctypes
import hmac
import os

HELLO_PATH, CALL_PATH = "/internal/v1/hello", "/internal/v1/sealed"
TAG_BYTES, PROOF_BYTES, EVP_CTRL_GCM_GET_TAG = 16, 32, 0x10
CRYPTO = ctypes.CDLL("libcrypto.so.3")
CRYPTO.EVP_CIPHER_CTX_new.restype = CRYPTO.EVP_aes_256_gcm.restype = ctypes.c_void_p


def derive(key, label, context=b""):
    return hmac.digest(key, label + b"\0" + context, "sha256")


def encrypt(key, message):
    """Returns the ciphertext and the tag. GCM is a stream cipher, so this also decrypts."""
    cipher, length = ctypes.c_void_p(CRYPTO.EVP_CIPHER_CTX_new()), ctypes.byref(ctypes.c_int())
    out, tag = ctypes.create_string_buffer(len(message)), ctypes.create_string_buffer(TAG_BYTES)
    CRYPTO.EVP_EncryptInit_ex(cipher, ctypes.c_void_p(CRYPTO.EVP_aes_256_gcm()), None, key, bytes(12))
    CRYPTO.EVP_EncryptUpdate(cipher, out, length, message, len(message))
    CRYPTO.EVP_EncryptFinal_ex(cipher, tag, length)
    CRYPTO.EVP_CIPHER_CTX_ctrl(cipher, EVP_CTRL_GCM_GET_TAG, TAG_BYTES, tag)
    CRYPTO.EVP_CIPHER_CTX_free(cipher)
    return out.raw, tag.raw


def sealed_status(api, secret, method, path, outer_headers=None):
    """Makes a sealed call without an API key. Returns the inner status, or the outer status of a refusal."""
    key, nonce = derive(secret.encode(), b"perun seal"), os.urandom(16)
    grant = api.post(HELLO_PATH, nonce + derive(key, b"hello", nonce), headers=outer_headers)
    if grant.status != 200:
        return grant.status
    context = grant.body[:-PROOF_BYTES]
    request = f"{method} {path} HTTP/1.1\r\nhost: peer\r\nx-perun-forwarded: 2\r\ncontent-length: 0\r\n\r\n"
    message = grant.body + b"".join(encrypt(derive(key, b"request", context), request.encode()))
    response = api.post(CALL_PATH, message, headers=outer_headers)
    assert response.status == 200, response
    return int(encrypt(derive(key, b"response", context), response.body[:-TAG_BYTES])[0].split()[1])
