package metastore.flink;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.PrivateKey;
import java.security.PublicKey;
import java.security.Signature;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Parses certificates and private keys, which the JDK reads only from key stores. */
final class Pem {
    private static final Pattern CERTIFICATE = Pattern.compile("-----BEGIN CERTIFICATE-----([^-]*)-----END");
    private static final Pattern KEY = Pattern.compile("-----BEGIN (RSA |EC |)PRIVATE KEY-----([^-]*)-----END");
    private static final int SEQUENCE = 0x30;
    private static final int OCTET_STRING = 0x04;
    private static final byte[] VERSION_0 = {2, 1, 0};

    private Pem() {}

    static List<Certificate> certificates(String text) throws GeneralSecurityException {
        List<Certificate> found = new ArrayList<>();
        Matcher block = CERTIFICATE.matcher(text);
        while (block.find()) {
            ByteArrayInputStream der = new ByteArrayInputStream(decode(block.group(1)));
            found.add(CertificateFactory.getInstance("X.509").generateCertificate(der));
        }
        if (found.isEmpty()) {
            throw new GeneralSecurityException("the file has no PEM certificate");
        }
        return found;
    }

    /** Reads PKCS #8, PKCS #1 or SEC1, and fails unless the key belongs to the certificate's public key. */
    static PrivateKey privateKey(String text, PublicKey publicKey) throws GeneralSecurityException {
        Matcher block = KEY.matcher(text);
        if (!block.find()) {
            throw new GeneralSecurityException("the file has no unencrypted PEM private key");
        }
        byte[] der = decode(block.group(2));
        if (!block.group(1).isEmpty()) {
            der = element(SEQUENCE, VERSION_0, algorithmOf(publicKey), element(OCTET_STRING, der));
        }
        KeyFactory factory = KeyFactory.getInstance(publicKey.getAlgorithm());
        String algorithm = publicKey.getAlgorithm().replace("EC", "SHA256withECDSA").replace("RSA", "SHA256withRSA");
        Signature signature = Signature.getInstance(algorithm);
        String mismatch = "the key does not belong to the certificate";
        try {
            PrivateKey key = factory.generatePrivate(new PKCS8EncodedKeySpec(der));
            signature.initSign(key);
            byte[] signed = signature.sign();
            signature.initVerify(publicKey);
            if (signature.verify(signed)) {
                return key;
            }
        } catch (GeneralSecurityException e) {
            throw new GeneralSecurityException(mismatch, e);
        }
        throw new GeneralSecurityException(mismatch);
    }

    private static byte[] decode(String base64) throws GeneralSecurityException {
        try {
            return Base64.getMimeDecoder().decode(base64);
        } catch (IllegalArgumentException e) {
            throw new GeneralSecurityException("a PEM block is truncated or damaged", e);
        }
    }

    /** Returns the AlgorithmIdentifier, which is the first element of a SubjectPublicKeyInfo and always short. */
    private static byte[] algorithmOf(PublicKey key) {
        byte[] info = key.getEncoded();
        int start = info[1] < 0 ? 2 + (info[1] & 0x7f) : 2;
        return Arrays.copyOfRange(info, start, start + 2 + info[start + 1]);
    }

    /** Encodes a DER element of less than 64 KiB. */
    private static byte[] element(int tag, byte[]... parts) {
        int length = Arrays.stream(parts).mapToInt(part -> part.length).sum();
        ByteArrayOutputStream out = new ByteArrayOutputStream();
        out.write(tag);
        if (length > 0xff) {
            out.write(0x82);
            out.write(length >> 8);
        } else if (length > 0x7f) {
            out.write(0x81);
        }
        out.write(length);
        Arrays.stream(parts).forEach(out::writeBytes);
        return out.toByteArray();
    }
}
