// Counts through the TLS of the JDK, on which Jedis and Lettuce build. Arguments: host, port, user, token, CA file.

import java.io.BufferedReader;
import java.io.FileInputStream;
import java.io.InputStreamReader;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSocket;
import javax.net.ssl.TrustManagerFactory;

class Secure {
    public static void main(String[] arguments) throws Exception {
        SSLContext context = trusting(arguments[4]);
        try (var socket = (SSLSocket) context.getSocketFactory().createSocket(arguments[0], Integer.parseInt(arguments[1]))) {
            SSLParameters parameters = socket.getSSLParameters();
            // Without this, Java does not verify the host.
            parameters.setEndpointIdentificationAlgorithm("HTTPS");
            socket.setSSLParameters(parameters);
            String login = "AUTH " + arguments[2] + " " + arguments[3] + "\r\n";
            String commands = "INCR java\r\nINCRBY java 4\r\nGET java\r\n" + "INCR java\r\n".repeat(1000) + "DEL java\r\nQUIT\r\n";
            socket.getOutputStream().write((login + commands).getBytes());
            var lines = new BufferedReader(new InputStreamReader(socket.getInputStream())).lines();
            var numbers = lines.filter(line -> line.matches(":?\\d+")).map(line -> line.replace(":", "")).toList();
            System.out.println(String.join(" ", numbers.subList(0, 3)) + " " + String.join(" ", numbers.subList(1002, 1004)));
        }
    }

    static SSLContext trusting(String caFile) throws Exception {
        KeyStore roots = KeyStore.getInstance(KeyStore.getDefaultType());
        roots.load(null);
        try (var file = new FileInputStream(caFile)) {
            for (Certificate certificate : CertificateFactory.getInstance("X.509").generateCertificates(file)) {
                roots.setCertificateEntry("ca" + roots.size(), certificate);
            }
        }
        TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(roots);
        SSLContext context = SSLContext.getInstance("TLS");
        context.init(null, trust.getTrustManagers(), null);
        return context;
    }
}
