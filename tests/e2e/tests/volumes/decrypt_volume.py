"""Decrypts a volume by docs/internals/formats/encrypted-volumes.md, with OpenSSL instead of pstorage's code.

usage: decrypt_volume.py HEADER KEY-FILE CIPHER-TEXT PLAIN-TEXT VOLUME-KEY
"""

import hashlib
import sys
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

header, secret, stored = (Path(path).read_bytes() for path in sys.argv[1:4])
words = dict(word.split("=") for word in header.decode().split())
assert (words["version"], words["cipher"]) == ("1", "aes-xts-plain64")
wrapping = HKDF(SHA256(), 32, bytes.fromhex(words["salt"]), b"pstorage volume key").derive(secret.rstrip())
key = AESGCM(wrapping).decrypt(bytes(12), bytes.fromhex(words["wrapped"]), None)
assert hashlib.sha256(b"pstorage volume key id" + key).hexdigest()[:32] == words["id"]


def decrypt(number):
    sector = stored[number * 512 : (number + 1) * 512]
    if not any(sector):
        return sector
    return Cipher(algorithms.AES(key), modes.XTS(number.to_bytes(16, "little"))).decryptor().update(sector)


Path(sys.argv[4]).write_bytes(b"".join(map(decrypt, range(len(stored) // 512))))
Path(sys.argv[5]).write_bytes(key)
