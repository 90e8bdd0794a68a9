import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Properties;

/** The JDBC writer. See driverWriter in drivers_test.go. */
public class Writer {
    public static void main(String[] args) throws InterruptedException {
        var properties = new Properties();
        properties.setProperty("password", System.getenv("PGPASSWORD"));
        var sql = "INSERT INTO " + args[1] + " VALUES (?) ON CONFLICT (n) DO UPDATE SET n = excluded.n";
        for (int n = 1; ; Thread.sleep(100)) {
            try (var conn = DriverManager.getConnection(args[0], properties); var insert = conn.prepareStatement(sql)) {
                for (; ; n++) {
                    insert.setInt(1, n);
                    insert.executeUpdate();
                    System.out.println(System.currentTimeMillis() + " ok");
                    Thread.sleep(100);
                }
            } catch (SQLException error) {
                System.out.println(System.currentTimeMillis() + " " + error.toString().replace('\n', ' '));
            }
        }
    }
}
