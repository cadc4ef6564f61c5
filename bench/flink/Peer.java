/* Runs Flink SQL statements and prints the job's run time in seconds. All queries run in one job, which reads the
 * events once.
 *
 * usage: java Peer WATERMARK_MS STATEMENT... */
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.StatementSet;
import org.apache.flink.table.api.TableEnvironment;

public class Peer {
    public static void main(String[] args) throws Exception {
        Configuration options = new Configuration();
        options.setString("parallelism.default", "1");
        options.setString("table.exec.source.idle-timeout", "0 ms");
        options.setString("pipeline.object-reuse", "true");
        options.setString("pipeline.auto-watermark-interval", args[0] + " ms");
        options.setString("table.local-time-zone", "UTC");
        TableEnvironment table = TableEnvironment.create(EnvironmentSettings.newInstance().inStreamingMode().withConfiguration(options).build());
        StatementSet job = table.createStatementSet();
        for (int i = 1; i < args.length; i++) {
            if (args[i].contains(" AS SELECT ")) job.addInsertSql(args[i]);
            else table.executeSql(args[i]);
        }
        long started = System.nanoTime();
        job.execute().await();
        System.out.printf("%.3f%n", (System.nanoTime() - started) / 1e9);
    }
}
