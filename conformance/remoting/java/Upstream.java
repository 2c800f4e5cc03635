import org.apache.rocketmq.test.base.*;
import org.junit.runner.*;

/** Runs the named classes of Apache's integration tests and prints one line per test. */
public final class Upstream {
    public static void main(String[] classes) throws Exception {
        System.setProperty("rocketmq.remoting.version", "" + org.apache.rocketmq.common.MQVersion.CURRENT_VERSION);
        IntegrationTestBase.initMQAdmin(BaseConf.NAMESRV_ADDR);
        for (String name : classes) {
            Class<?> tests = Class.forName(name);
            for (Description test : Request.aClass(tests).getRunner().getDescription().getChildren()) {
                Result result = new JUnitCore().run(Request.aClass(tests).filterWith(test));
                String label = tests.getSimpleName() + "." + test.getMethodName();
                if (!result.wasSuccessful()) {
                    System.out.println("\nFAILED " + label + " " + result.getFailures().get(0).getException());
                } else if (result.getRunCount() > 0) {
                    System.out.println("\nok " + label);
                }
            }
        }
        Runtime.getRuntime().halt(0);
    }
}
