import java.sql.DriverManager;

/** Inserts rows in one session, and exits at the first error. The argument is the connection string. */
public class Writer {
    public static void main(String[] arguments) throws Exception {
        var connection = DriverManager.getConnection(arguments[0], System.getenv("PGUSER"), System.getenv("PGPASSWORD"));
        var statement = connection.createStatement();
        while (true) {
            statement.execute("INSERT INTO t VALUES ('jdbc')");
            Thread.sleep(200);
        }
    }
}
