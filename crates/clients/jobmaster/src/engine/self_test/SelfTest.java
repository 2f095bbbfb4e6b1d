/**
 * The program with which a node tests its Java. To rebuild self-test.jar, run these commands in this directory:
 *
 * <pre>
 * javac --release 8 SelfTest.java
 * jar --create --file self-test.jar --date 2024-01-01T00:00:00Z --no-manifest SelfTest.class
 * rm SelfTest.class
 * </pre>
 */
public final class SelfTest {
    private SelfTest() {}

    public static void main(String[] args) {}
}
