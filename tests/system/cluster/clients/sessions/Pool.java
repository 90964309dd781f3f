import com.zaxxer.hikari.HikariDataSource;

/** Writes through a pool of four connections until the first error. */
public class Pool {
    public static void main(String[] arguments) throws Exception {
        var pool = new HikariDataSource();
        pool.setJdbcUrl("jdbc:postgresql://127.0.0.1:" + System.getenv("PGPORT") + "/postgres?sslmode=require");
        pool.setUsername(System.getenv("PGUSER"));
        pool.setPassword(System.getenv("PGPASSWORD"));
        pool.setMaximumPoolSize(4);
        pool.setConnectionInitSql("SET app.driver = jdbc");
        var sql = "INSERT INTO log (note) VALUES (current_setting('app.driver') || ?)";
        while (true) {
            try (var connection = pool.getConnection(); var statement = connection.prepareStatement(sql)) {
                connection.setAutoCommit(false);
                statement.setString(1, "");
                statement.execute();
                connection.commit();
            }
            Thread.sleep(50);
        }
    }
}
