import java.util.*;
import org.apache.rocketmq.test.base.*;
import org.junit.runner.*;

/** Runs the named classes of Apache's integration tests and prints one line per test. */
public final class Upstream {
    public static void main(String[] classes) throws Exception {
        System.setProperty("rocketmq.remoting.version", "" + org.apache.rocketmq.common.MQVersion.CURRENT_VERSION);
        IntegrationTestBase.initMQAdmin(BaseConf.NAMESRV_ADDR);
        for (String name : classes) {
            Class<?> tests = Class.forName(name);
            for (Description test : leaves(Request.aClass(tests).getRunner().getDescription())) {
                Result result = new JUnitCore().run(Request.aClass(tests).filterWith(test));
                String label = name + "." + test.getMethodName();
                if (!result.wasSuccessful()) {
                    System.out.println("\nFAILED " + label + " " + describe(result.getFailures().get(0).getException()));
                } else if (result.getRunCount() > 0) {
                    System.out.println("\nok " + label + " (" + result.getRunTime() / 1000 + " s)");
                } else {
                    System.out.println("\nignored " + label + ", by its authors");
                }
            }
        }
        Runtime.getRuntime().halt(0);
    }

    static List<Description> leaves(Description test) {
        return test.isTest() ? List.of(test) : test.getChildren().stream().flatMap(one -> leaves(one).stream()).toList();
    }

    static String describe(Throwable error) {
        var place = Arrays.stream(error.getStackTrace()).filter(frame -> frame.getClassName().endsWith("IT")).findFirst();
        return place.map(frame -> "line " + frame.getLineNumber() + ": ").orElse("") + error.toString().replaceAll("\\s+", " ");
    }
}
