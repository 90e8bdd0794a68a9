import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.postgresql.PGConnection;
import org.postgresql.replication.LogSequenceNumber;
import org.postgresql.replication.PGReplicationStream;

/**
 * Prints the ID of each row that is inserted into the table ledger. Like Debezium, it creates its slot if that is
 * missing, and resumes at its own offset. The arguments are a JDBC URL and the name of the slot.
 */
public class ChangeReader {
    private static final Pattern INSERT = Pattern.compile("ledger: INSERT: id\\[bigint\\]:(-?\\d+)");
    private static final String DUPLICATE_OBJECT = "42710";
    private static LogSequenceNumber offset = LogSequenceNumber.INVALID_LSN;

    public static void main(String[] args) throws InterruptedException {
        while (true) {
            try (Connection c = DriverManager.getConnection(args[0])) {
                read(c.unwrap(PGConnection.class), args[1]);
            } catch (SQLException e) {
                System.err.println(e);
                Thread.sleep(500);
            }
        }
    }

    private static void read(PGConnection c, String slot) throws SQLException {
        try {
            c.getReplicationAPI().createReplicationSlot().logical().withSlotName(slot)
                .withOutputPlugin("test_decoding").make();
            System.err.println("created the slot");
        } catch (SQLException e) {
            if (!DUPLICATE_OBJECT.equals(e.getSQLState())) {
                throw e;
            }
        }
        PGReplicationStream stream = c.getReplicationAPI().replicationStream().logical().withSlotName(slot)
            .withStartPosition(offset).withStatusInterval(1, java.util.concurrent.TimeUnit.SECONDS).start();
        StringBuilder transaction = new StringBuilder();
        for (ByteBuffer message; (message = stream.read()) != null; ) {
            String text = StandardCharsets.UTF_8.decode(message).toString();
            Matcher insert = INSERT.matcher(text);
            if (insert.find()) {
                transaction.append(insert.group(1)).append('\n');
            } else if (text.startsWith("COMMIT")) {
                System.out.print(transaction);
                System.out.flush();
                transaction.setLength(0);
                offset = stream.getLastReceiveLSN();
                stream.setFlushedLSN(offset);
                stream.setAppliedLSN(offset);
            }
        }
    }
}
