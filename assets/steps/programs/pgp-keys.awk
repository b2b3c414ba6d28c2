# Prints `BODY_OFFSET BODY_SIZE OFFSET LENGTH [ISSUER=EXPIRY...]` for each primary key in an OpenPGP key file.
# The body is that of the public key packet. OFFSET and LENGTH also cover its user IDs, subkeys and signatures. ISSUER
# is a key ID in hex, and EXPIRY is the key's expiry in Unix time according to that issuer's newest signature, or 0 if
# it sets none. A revoked key has no issuers. Parsing stops at the first malformed packet.
# Input: the bytes of the binary file in decimal, from `od -An -v -tu1`.
# Formats: RFC 4880, sections 4.2, 4.3 and 5.2.3.

# Reads a big-endian number of `width` bytes at the offset `at`, and advances it.
function number(width,  value) {
    while (width--)
        value = value * 256 + byte[at++]
    return value
}

# Prints the current key, if any, and resets its state.
function finish(  issuer, list) {
    for (issuer in newest) {
        list = list " " issuer "=" expiry[issuer]
        delete newest[issuer]
    }
    if (key)
        print key, start, end - start, revoked ? "" : list
    key = revoked = ""
}

# Reads a version 4 signature that ends at the offset `limit`.
# Types 16 to 19 certify a user ID, 31 is a signature on the key itself, and 32 revokes the key.
# Subpacket 2 is the creation time, 9 the lifetime of the key, and 16 and 33 end with the ID of the issuer.
function signature(limit,  type, hashed, stop, after, kind, made, lifetime, issuer) {
    if (number(1) != 4)
        return
    type = number(1)
    if (type == 32)
        revoked = 1
    if ((type < 16 || type > 19) && type != 31)
        return
    at += 2
    for (hashed = 1; hashed >= 0; hashed--) {
        stop = number(2)
        for (stop += at; at < stop && at < limit; at = after) {
            after = number(1)
            if (after == 255)
                after = number(4)
            else if (after >= 192)
                after = (after - 192) * 256 + number(1) + 192
            after += at
            kind = number(1) % 128
            if (hashed && kind == 2)
                made = number(4)
            if (hashed && kind == 9)
                lifetime = number(4)
            if (kind != 16 && kind != 33)
                continue
            issuer = ""
            for (at = after - 8; at < after; at++)
                issuer = issuer sprintf("%02x", byte[at])
        }
    }
    if (issuer in newest && made < newest[issuer])
        return
    newest[issuer] = made
    expiry[issuer] = lifetime ? sprintf("%.0f", created + lifetime) : 0
}

{
    for (i = 1; i <= NF; i++)
        byte[count++] = $i
}
END {
    for (at = end = 0; byte[at] >= 128; end = at += size) {
        header = number(1)
        if (header < 192) {
            # Old packet format.
            if (header % 4 == 3)
                break
            tag = int(header / 4) - 32
            size = number(2 ^ (header % 4))
        } else {
            tag = header - 192
            size = number(1)
            if (size == 255)
                size = number(4)
            else if (size >= 224)
                break
            else if (size >= 192)
                size = (size - 192) * 256 + number(1) + 192
        }
        if (at + size > count || size > 65535)
            break
        # Tag 2 is a signature, 6 a primary key, 13 a user ID, 14 a subkey and 17 a user attribute.
        if (tag != 2 && tag != 13 && tag != 14 && tag != 17)
            finish()
        body = at
        if (tag == 6) {
            start = end
            key = at++ " " size
            created = number(4)
        }
        if (tag == 2)
            signature(at + size)
        at = body
    }
    finish()
}
